// The store for Keyv. It has the contract of Keyv 5, with a relative ttl, to which Keyv 6 adapts.

import { createHash } from "node:crypto";
import { Conflict } from "../errors.js";
import { checkOptions } from "../options.js";
import { Backend, clientOf, merge, type Nodes, retryFailedCondition, ttlOf } from "./backend.js";

/** The options of a `KeyvStore`. */
export interface KeyvStoreOptions {
  /** `"keyv"` by default. */
  readonly bucket?: string | undefined;
}

/** An item of `setMany`. Its `ttl` is in milliseconds. */
export interface KeyvItem {
  readonly key: string;
  readonly value: unknown;
  readonly ttl?: number | undefined;
}

/** A stored value. It has Keyv's key for `iterator`, because the stored key may be a hash. */
type Stored = Omit<KeyvItem, "ttl">;

/** A namespace and a key have to fit in 2,048 bytes together. */
const MOST_PART_BYTES = 1_000;
/** More calls would use up their timeouts while they wait for connections. */
const CALLS_AT_ONCE = 16;

/** Keeps the values of one Keyv instance in Starling. */
export class KeyvStore {
  /** Set by Keyv. */
  namespace: string | undefined = undefined;
  /** Keyv 5 offers `iterator` only for the dialects on its own list. */
  readonly opts = { dialect: "etcd" };
  private readonly backend: Backend<Stored>;
  private isKeyv6 = false;

  constructor(nodes: Nodes, options: KeyvStoreOptions = {}) {
    checkOptions("KeyvStore", options, ["bucket"]);
    const { bucket = "keyv" } = options;
    this.backend = new Backend(clientOf("KeyvStore", nodes), bucket, (db) =>
      db.json<Stored>(bucket, { merge }),
    );
  }

  /** @internal Only Keyv 6 reads this property, and nothing else tells the versions apart. */
  get capabilities(): undefined {
    this.isKeyv6 = true;
    return undefined;
  }

  async get<Value>(key: string): Promise<Value | undefined> {
    const name = this.nameOf(key);
    return (await this.backend.use((bucket) => bucket.value(name)))?.value as Value | undefined;
  }

  async getMany<Value>(keys: readonly string[]): Promise<(Value | undefined)[]> {
    const names = keys.map((key) => this.nameOf(key));
    const entries = await this.backend.use((bucket) => bucket.getMany(names));
    return entries.map(({ value }) => value?.value as Value | undefined);
  }

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(keys: readonly string[]): Promise<boolean[]> {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    const name = this.nameOf(key);
    await this.backend.use((bucket) => bucket.put(name, { key, value }, expiring(ttl)));
    return true;
  }

  // biome-ignore lint/suspicious/noExplicitAny: Keyv 5 declares `void`, but returns this result as `boolean[]`.
  async setMany(items: readonly KeyvItem[]): Promise<any> {
    const latest = new Map(items.map((item) => [this.nameOf(item.key), item]));
    const byTtl = new Map<number | undefined, Map<string, Stored>>();
    for (const [name, { key, value, ttl }] of latest) {
      byTtl.set(ttl, (byTtl.get(ttl) ?? new Map()).set(name, { key, value }));
    }
    await mapBounded([...byTtl], ([ttl, group]) =>
      this.backend.use((bucket) => bucket.putMany(group, expiring(ttl))),
    );
    return items.map(() => true);
  }

  /** Returns true only if it has certainly removed a value. */
  async delete(key: string): Promise<boolean> {
    const name = this.nameOf(key);
    try {
      await this.backend.use((bucket) => bucket.delete(name, { ifExists: true }));
      return true;
    } catch (error) {
      if (error instanceof Conflict || retryFailedCondition(error)) return false;
      throw error;
    }
  }

  // biome-ignore lint/suspicious/noExplicitAny: Keyv 5 needs one boolean, and Keyv 6 one for each key.
  async deleteMany(keys: readonly string[]): Promise<any> {
    const removed = await mapBounded(keys, (key) => this.delete(key));
    return this.isKeyv6 ? removed : removed.every(Boolean);
  }

  async clear(): Promise<void> {
    const prefix = prefixOf(this.namespace);
    await this.backend.use((bucket) => bucket.deleteMany(bucket.keys(prefix)));
  }

  async *iterator<Value>(
    namespace = this.namespace,
  ): AsyncGenerator<[string, Awaited<Value>], void> {
    const entries = await this.backend.use(async (bucket) => bucket.list(prefixOf(namespace)));
    for await (const { value } of entries) yield [value.key, value.value as Awaited<Value>];
  }

  /** Does nothing, because a client needs no closing. */
  async disconnect(): Promise<void> {}

  /** Does nothing, because calls throw their errors. Keyv's types require this method. */
  on(): this {
    return this;
  }

  private nameOf(key: string): string {
    return prefixOf(this.namespace) + partOf(String(key));
  }
}

/** To Keyv, 0 means no expiry too. */
function expiring(ttlMs: number | undefined) {
  return { ttl: ttlOf(ttlMs || Number.POSITIVE_INFINITY) };
}

/** Escapes the separator, so that no namespace's prefix begins with that of another. */
function prefixOf(namespace = ""): string {
  return `${partOf(namespace.replace(/[%/]/g, encodeURIComponent))}/`;
}

/** Hashes a text that is too long, is not valid Unicode, or looks like a hash. */
function partOf(text: string): string {
  if (Buffer.byteLength(text) <= MOST_PART_BYTES && !/^#|\p{Surrogate}/u.test(text)) return text;
  return `#${createHash("sha256").update(text, "utf16le").digest("hex")}`;
}

async function mapBounded<T, R>(items: readonly T[], call: (item: T) => Promise<R>): Promise<R[]> {
  const results: R[] = [];
  for (let at = 0; at < items.length; at += CALLS_AT_ONCE) {
    results.push(...(await Promise.all(items.slice(at, at + CALLS_AT_ONCE).map(call))));
  }
  return results;
}
