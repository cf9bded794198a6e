// The calls of a bucket.

import { Atomic } from "./atomic.js";
import { toStore } from "./attributes.js";
import { type ChangePage, changes, wait } from "./changes.js";
import type { Task } from "./core/task.js";
import type { Tokens } from "./core/tokens.js";
import { drop } from "./dropping.js";
import { type Counters, type Edit, sendEdit } from "./edits.js";
import { type Entry, read } from "./entry.js";
import { Conflict } from "./errors.js";
import { type Key, nameOf } from "./keys.js";
import { count, keys, list, type Page, page } from "./lists.js";
import { check, run } from "./many.js";
import { deletes, type Each, found, gets, puts } from "./operations.js";
import {
  type CallOptions,
  type ChangesOptions,
  type CreateOptions,
  checkKind,
  checkOptions,
  type DeleteOptions,
  type Duration,
  type EditOptions,
  type FindOptions,
  type FindPageOptions,
  type IncrementOptions,
  type ListOptions,
  type PageOptions,
  type Patience,
  type PutOptions,
  type ReadOptions,
  type Scalar,
  TAKEN,
  type TouchOptions,
  type WriteOptions,
} from "./options.js";
import { configure, type Properties } from "./properties.js";
import { find, findCount, findKeys, findOne, findPage } from "./queries.js";
import { get } from "./reading.js";
import { begin, encode, type Scope } from "./scope.js";
import { touch } from "./touch.js";
import { type Draft, update } from "./update.js";
import { conditionOf, type Write, write, written } from "./writing.js";

/** Keys with values of one type. Reads return `V`, which includes `undefined` if the bucket has no default. */
export class Bucket<T extends V, V = T> {
  /** @internal */
  constructor(private readonly scope: Scope<T, V>) {}

  /** Reads a key's value; `undefined`, or the bucket's default, if there is none. */
  async value(key: Key, options: ReadOptions = {}): Promise<V> {
    return (await this.get(key, options)).value;
  }

  /** Reads a key. A missing one is no error: `exists` is false, and `value` the bucket's default. */
  async get(key: Key, options: ReadOptions = {}): Promise<Entry<V, T>> {
    const task = this.begin("get", key, options);
    const entry = read(this.scope.kind, await get(this.scope, task, { key, options }));
    // Throws where there is no single value.
    void entry.value;
    return entry;
  }

  /** Overwrites a key. With `replaces`, throws a `Conflict` if the key has changed since that entry. */
  async put(key: Key, value: T, options: PutOptions = {}): Promise<Entry<V, T>> {
    const task = this.begin("put", key, options);
    return this.store(task, { key, value, condition: conditionOf(key, options), options });
  }

  /** Stores a value if there is none. Throws a `Conflict` if there is one. */
  async create(key: Key, value: T, options: CreateOptions = {}): Promise<Entry<V, T>> {
    const task = this.begin("create", key, options);
    return this.store(task, { key, value, condition: { "If-None-Match": "*" }, options });
  }

  /** Deletes a key, if it exists. With `replaces`, throws a `Conflict` if the key has changed since that entry. */
  async delete(key: Key, options: DeleteOptions = {}): Promise<void> {
    const task = this.begin("delete", key, options);
    const condition = conditionOf(key, options);
    await write(this.scope, task, { method: "DELETE", key, condition, options });
  }

  /**
   * Sets how long a value lives from now on, and keeps the value. Returns whether the key exists. With `replaces`,
   * throws a `Conflict` if the key has changed since that entry.
   */
  async touch(key: Key, ttl: Duration | "none", options: TouchOptions = {}): Promise<boolean> {
    const task = this.begin("touch", key, options);
    checkKind("ttl", ttl);
    const condition = conditionOf(key, options);
    return touch(this.scope, task, { key, condition, options: { ...options, ttl } });
  }

  /**
   * Reads a key, lets the function modify `value`, and stores it. Retries on a conflict, so the function may run
   * several times and must have no side effects. Its return value is not stored: returning a new value instead of
   * changing `value` throws a `TypeError`. The value keeps its content type and its metadata.
   */
  async update(
    key: Key,
    change: (entry: Draft<V, T>) => unknown,
    options: WriteOptions = {},
  ): Promise<Entry<V, T>> {
    return update(this.scope, this.begin("update", key, options), { key, change, options });
  }

  /**
   * Changes parts of a JSON object without reading it, and returns the incremented numbers by their paths. The bucket
   * needs the property `documents` or `exact`. Throws a `Conflict` if `expect` or a bound fails, or if the key has changed
   * since the entry in `replaces`.
   */
  async edit(key: Key, edit: Edit, options: EditOptions = {}): Promise<Counters> {
    return sendEdit(this.scope, this.begin("edit", key, options), { key, edit, options });
  }

  /** Adds to the integer at a path such as `"/visits"`, as `edit` does. Returns the new number. */
  async increment(key: Key, path: string, by = 1, options: IncrementOptions = {}): Promise<number> {
    const task = this.begin("increment", key, options);
    const edit = { increment: { [path]: by } };
    return (await sendEdit(this.scope, task, { key, edit, options }))[path] as number;
  }

  /**
   * Lists all keys with a prefix, and their values. `start` and `end` are whole keys, including the prefix:
   * `list("ada/", { start: "ada/2026-12-08" })`.
   */
  list(prefix: Key = "", options: ListOptions = {}): AsyncGenerator<Entry<T>, void, undefined> {
    return list(this.scope, prefix, options);
  }

  /** The same keys as `list`, without reading their values. */
  keys(prefix: Key = "", options: ListOptions = {}): AsyncGenerator<string, void, undefined> {
    return keys(this.scope, prefix, options);
  }

  /** Reads one page of the keys with a prefix. `start` and `end` are whole keys, as in `list`. */
  page(prefix: Key = "", options: PageOptions = {}): Promise<Page<T>> {
    return page(this.scope, prefix, options);
  }

  /** Counts the keys of `list`, without transferring them. Each page has its own timeout. */
  count(prefix: Key = "", options: ListOptions = {}): Promise<number> {
    return count(this.scope, prefix, options);
  }

  /**
   * The entries that match in an index: `find("by-status", ["paid"], { start: "2026-12" })`. `equal` has the values of the
   * first fields. Entries are sorted by the fields, and a key comes once for each match.
   */
  find(
    index: string,
    equal: readonly Scalar[] = [],
    options: FindOptions = {},
  ): AsyncGenerator<Entry<T>, void, undefined> {
    return find(this.scope, { index, equal, options });
  }

  /** The same keys as `find`, without their values. */
  findKeys(
    index: string,
    equal: readonly Scalar[] = [],
    options: FindOptions = {},
  ): AsyncGenerator<string, void, undefined> {
    return findKeys(this.scope, { index, equal, options });
  }

  /** Some entries of `find`. The page's `next` is the `cursor` of the next ones. */
  findPage(
    index: string,
    equal: readonly Scalar[] = [],
    options: FindPageOptions = {},
  ): Promise<Page<T>> {
    return findPage(this.scope, { index, equal, options });
  }

  /** The first entry of `find`, or `undefined` if nothing matches. */
  findOne(
    index: string,
    equal: readonly Scalar[] = [],
    options: FindOptions = {},
  ): Promise<Entry<T> | undefined> {
    return findOne(this.scope, { index, equal, options });
  }

  /** Counts the entries of `find`, without transferring them. Each page has its own timeout. */
  findCount(
    index: string,
    equal: readonly Scalar[] = [],
    options: FindOptions = {},
  ): Promise<number> {
    return findCount(this.scope, { index, equal, options });
  }

  /** Stores many values, up to 1,000 a request. Throws `SomeFailed` if some could not be stored. */
  async putMany(items: Each<readonly [Key, T]>, options: WriteOptions = {}): Promise<void> {
    const { bucket } = this.scope.kind;
    const operations = puts(this.scope, items, options);
    check(await run(this.scope, { call: "putMany", bucket, operations, options }));
  }

  /** Reads many keys, in their order. Throws `SomeFailed` if some could not be read. */
  async getMany(keys: Each<Key>, options: ReadOptions = {}): Promise<Entry<V, T>[]> {
    const { bucket } = this.scope.kind;
    const operations = gets(this.scope, keys);
    const all = await run(this.scope, { call: "getMany", bucket, operations, options });
    const entries = await found(this.scope, all, options);
    check(all, entries);
    return entries;
  }

  /** Deletes many keys. Throws `SomeFailed` if some could not be deleted. */
  async deleteMany(keys: Each<Key>, options: CallOptions = {}): Promise<void> {
    const { bucket } = this.scope.kind;
    const operations = deletes(this.scope, keys);
    check(await run(this.scope, { call: "deleteMany", bucket, operations, options }));
  }

  /** Deletes all keys, and keeps the bucket's properties. Keys that are written meanwhile may stay. */
  async clear(options: CallOptions = {}): Promise<void> {
    checkOptions("clear", options, TAKEN.clear);
    await this.deleteMany(this.keys("", options), options);
  }

  /** Removes the bucket with its keys and properties for good. Needs every node, and the right `admin`. */
  drop(options: Patience = {}): Promise<void> {
    return drop(this.scope, options);
  }

  /**
   * Follows the keys with a prefix, page after page, until the caller stops. Pages may be empty. If nodes fail, it
   * retries on others indefinitely. The bucket needs the property `changes`.
   */
  changes(
    prefix: Key = "",
    options: ChangesOptions = {},
  ): AsyncGenerator<ChangePage<V, T>, void, undefined> {
    return changes(this.scope, prefix, options);
  }

  /** Waits until a key differs from an entry, and returns its new entry. After `time`, returns `entry` itself. */
  wait(entry: Entry<V, T>, time: Duration, options: CallOptions = {}): Promise<Entry<V, T>> {
    return wait(this.scope, entry, time, options);
  }

  /** Begins a batch whose operations all take effect, or none does. The bucket must be exact. */
  atomic(): Atomic<T, V> {
    return new Atomic(this.scope);
  }

  /**
   * Changes properties of the bucket in the cluster, such as `{ exact: true }`. Returns all of them. A `ttl` may be a
   * number of seconds. Only a real change needs the right `admin`.
   *
   * With `indexes`, it waits until the declared indexes are ready. It throws `Refused` with the code `index-failed` if a
   * unique index finds duplicates, and `Unavailable` with `index-building` if time is up.
   */
  configure(properties: Properties, options: Patience = {}): Promise<Properties> {
    return configure(this.scope, properties, options);
  }

  /** In a session: the key's token, for `resume` in another session. `"new"` if there is none. */
  token(key: Key): string {
    return this.tokens().ofKey(this.scope.kind.bucket, key);
  }

  /** In a session: continues from a `token` of the key. `"new"` begins again. */
  resume(key: Key, token: string): void {
    this.tokens().resume(this.scope.kind.bucket, key, token);
  }

  private tokens(): Tokens {
    if (this.scope.session) return this.scope.session.tokens;
    throw new TypeError("only a session has tokens: open the bucket from client.session()");
  }

  private begin(
    call: "get" | "put" | "create" | "delete" | "touch" | "update" | "edit" | "increment",
    key: Key,
    options: object,
  ): Task {
    return begin(this.scope, call, `${call} ${nameOf(this.scope.kind.bucket, key)}`, options);
  }

  private async store(task: Task, what: Store<T>): Promise<Entry<V, T>> {
    const value = encode(this.scope.kind, what.key, what.value);
    const attributes = toStore(what.options, this.scope.kind.codec.contentType);
    try {
      const answer = await write(this.scope, task, { ...what, method: "PUT", value, attributes });
      return written(what.key, what.value, attributes, answer);
    } catch (error) {
      const creates = what.condition && "If-None-Match" in what.condition;
      if (!(creates && error instanceof Conflict)) throw error;
      throw new Conflict(`${task.label}: the key exists already, so nothing was written`, error);
    }
  }
}

/** A value to be stored. */
interface Store<T> extends Omit<Write, "method" | "value"> {
  readonly value: T;
  readonly options: CreateOptions;
}
