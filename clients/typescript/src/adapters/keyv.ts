// The store for Keyv. It has the contract of Keyv 5, with a relative ttl, to which Keyv 6 adapts.

import { createHash } from "node:crypto";
import type { Client } from "../client.js";
import { Conflict, SomeFailed } from "../errors.js";
import { checkOptions } from "../options.js";
import { readJson, writeJson } from "../values/json.js";
import { Backend, clientOf, merge, type Nodes, ttlOf } from "./backend.js";
import { isOutage, isTooLarge, retryFailedCondition } from "./failures.js";

/** The options of a `KeyvStore`. */
export interface KeyvStoreOptions {
  /** `"keyv"` by default. */
  readonly bucket?: string | undefined;
  /** While the cluster is unreachable, reads miss and writes return `false`, quickly and without an error. */
  readonly missIfDown?: boolean | undefined;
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
const WARN_EVERY_MS = 10_000;

/** Keeps the values of one Keyv instance in Starling. */
export class KeyvStore {
  /** Set by Keyv. */
  namespace: string | undefined = undefined;
  /** Keyv 5 offers `iterator` only for the dialects on its own list. Keyv 4 throws without a `url`. */
  readonly opts: { dialect: string; url?: string } = { dialect: "etcd", url: "" };
  private readonly backend: Backend<Stored>;
  private readonly listeners = new Set<(error: unknown) => void>();
  private readonly missIfDown: boolean;
  private warnedAt = Number.NEGATIVE_INFINITY;
  private isKeyv6 = false;

  constructor(nodes: Nodes, options: KeyvStoreOptions = {}) {
    checkOptions("KeyvStore", options, ["bucket", "missIfDown"]);
    const { bucket = "keyv", missIfDown = false } = options;
    const open = (db: Client) => db.json<Stored>(bucket, { merge });
    this.missIfDown = missIfDown;
    this.backend = new Backend(clientOf("KeyvStore", nodes), bucket, open, {
      failsFast: missIfDown,
    });
  }

  /** @internal Only Keyv 6 reads this property, and nothing else tells the versions apart. */
  get capabilities(): undefined {
    this.isKeyv6 = true;
    return undefined;
  }

  async get<Value>(key: string): Promise<Value | undefined> {
    const name = this.nameOf(key);
    const load = async () => (await this.backend.reads.read([name]))[0]?.value;
    try {
      const stored = await this.backend.order.read(name, load);
      return (stored && copyOf(stored).value) as Value | undefined;
    } catch (error) {
      if (this.forgives(error)) return undefined;
      throw this.reported(error);
    }
  }

  async getMany<Value>(keys: readonly string[]): Promise<(Value | undefined)[]> {
    const names = keys.map((key) => this.nameOf(key));
    const load = () => this.backend.read((bucket) => bucket.getMany(names));
    try {
      const entries = await this.backend.order.readMany(names, load);
      return entries.map(({ value }) => value?.value as Value | undefined);
    } catch (error) {
      if (this.forgives(error)) return keys.map(() => undefined);
      throw this.reported(error);
    }
  }

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(keys: readonly string[]): Promise<boolean[]> {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  /** Returns false for a value that is too large. The key then has no value. */
  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    const name = this.nameOf(key);
    const stored = copyOf({ key, value });
    const saved = this.backend.order.save(name, stored, async () => {
      try {
        await this.backend.use((bucket) => bucket.put(name, stored, expiring(ttl)));
        return true;
      } catch (error) {
        await this.deleteTooLarge(new Map([[name, error]]), error);
        return false;
      }
    });
    return this.unlessDown(saved, false);
  }

  // biome-ignore lint/suspicious/noExplicitAny: Keyv 5 declares `void`, but returns this result as `boolean[]`.
  async setMany(items: readonly KeyvItem[]): Promise<any> {
    const names = items.map(({ key }) => this.nameOf(key));
    const latest = new Map(items.map((item, at) => [names[at] as string, item]));
    const byTtl = new Map<number | undefined, Map<string, Stored>>();
    for (const [name, { key, value, ttl }] of latest) {
      byTtl.set(ttl, (byTtl.get(ttl) ?? new Map()).set(name, copyOf({ key, value })));
    }
    const writes = Array.from(byTtl, ([ttl, group]) =>
      this.unlessDown(
        this.backend.order.write([...group.keys()], () => this.putMany(group, ttl)),
        [...group.keys()],
      ),
    );
    const unstored = new Set((await Promise.all(writes)).flat());
    return names.map((name) => !unstored.has(name));
  }

  /** Returns true only if it has certainly removed a value. */
  async delete(key: string): Promise<boolean> {
    const name = this.nameOf(key);
    const remove = () => this.backend.use((bucket) => bucket.delete(name, { ifExists: true }));
    try {
      await this.backend.order.write([name], remove);
      return true;
    } catch (error) {
      if (error instanceof Conflict || retryFailedCondition(error) || this.forgives(error))
        return false;
      throw error;
    }
  }

  // biome-ignore lint/suspicious/noExplicitAny: Keyv 5 needs one boolean, and Keyv 6 one for each key.
  async deleteMany(keys: readonly string[]): Promise<any> {
    const removed = await Promise.all(keys.map((key) => this.delete(key)));
    return this.isKeyv6 ? removed : removed.every(Boolean);
  }

  /** Later calls don't wait for it, because it may take minutes. */
  async clear(): Promise<void> {
    const prefix = prefixOf(this.namespace);
    await this.backend.order.callsWith(prefix);
    await this.backend.use((bucket) => bucket.deleteMany(bucket.keys(prefix)));
  }

  async *iterator<Value>(
    namespace = this.namespace,
  ): AsyncGenerator<[string, Awaited<Value>], void> {
    const prefix = prefixOf(namespace);
    await this.backend.order.callsWith(prefix);
    try {
      const entries = await this.backend.use(async (bucket) => bucket.list(prefix));
      for await (const { value } of entries) yield [value.key, value.value as Awaited<Value>];
    } catch (error) {
      throw this.reported(error);
    }
  }

  /** Does nothing, because a client needs no closing. */
  async disconnect(): Promise<void> {}

  /** Keyv listens for `"error"`, and passes the event on. Calls throw their errors too. */
  on(event?: string, listener?: (error: unknown) => void): this {
    if (event === "error" && listener) this.listeners.add(listener);
    return this;
  }

  private async unlessDown<R>(call: Promise<R>, ifDown: R): Promise<R> {
    try {
      return await call;
    } catch (error) {
      if (this.forgives(error)) return ifDown;
      throw error;
    }
  }

  /** Whether a failure counts as a miss. Logs such failures, but not each of a flood. */
  private forgives(error: unknown): boolean {
    if (!this.missIfDown || !isOutage(error)) return false;
    if (performance.now() - this.warnedAt >= WARN_EVERY_MS) {
      this.warnedAt = performance.now();
      this.backend.warn(`the cache is unreachable, so its calls count as misses: ${error.message}`);
    }
    return true;
  }

  /** Keyv 5 emits no event for a failed read, and even turns a failed `get` into a miss. */
  private reported(error: unknown): unknown {
    if (!this.isKeyv6) for (const listener of this.listeners) listener(error);
    return error;
  }

  /** Returns the names whose values are too large. */
  private async putMany(group: Map<string, Stored>, ttl: number | undefined): Promise<string[]> {
    try {
      await this.backend.use((bucket) => bucket.putMany(group, expiring(ttl)));
      return [];
    } catch (error) {
      if (!(error instanceof SomeFailed)) throw error;
      await this.deleteTooLarge(error.errors, error);
      return error.keys;
    }
  }

  /** Deletes the keys whose new values are too large, because their old values are outdated. Throws `error` if others have failed. */
  private async deleteTooLarge(
    failures: ReadonlyMap<string, unknown>,
    error: unknown,
  ): Promise<void> {
    let hasOtherFailure = false;
    for (const [name, failure] of failures) {
      if (isTooLarge(failure)) {
        await this.backend.use((bucket) => bucket.delete(name));
        this.backend.warn(
          `a value is too large to be cached, so its key is deleted: ${failure.message}`,
        );
      } else hasOtherFailure = true;
    }
    if (hasOtherFailure) throw error;
  }

  private nameOf(key: string): string {
    return prefixOf(this.namespace) + partOf(String(key));
  }
}

/** Calls wait, and share their results, so no caller may modify another's object. Keyv's values are usually texts. */
function copyOf(stored: Stored): Stored {
  return typeof stored.value === "string" ? stored : (readJson(writeJson(stored)) as Stored);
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
