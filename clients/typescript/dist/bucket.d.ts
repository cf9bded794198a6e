import { Atomic } from "./atomic.js";
import { type ChangePage } from "./changes.js";
import { type Counters, type Edit } from "./edits.js";
import { type Entry } from "./entry.js";
import { type Key } from "./keys.js";
import { type Page } from "./lists.js";
import { type Each } from "./operations.js";
import { type CallOptions, type ChangesOptions, type CreateOptions, type DeleteOptions, type Duration, type EditOptions, type FindOptions, type FindPageOptions, type IncrementOptions, type ListOptions, type PageOptions, type Patience, type PutOptions, type ReadOptions, type Scalar, type TouchOptions, type WriteOptions } from "./options.js";
import { type Properties } from "./properties.js";
import { type Draft } from "./update.js";
/** Keys with values of one type. Reads return `V`, which includes `undefined` if the bucket has no default. */
export declare class Bucket<T extends V, V = T> {
    private readonly scope;
    /** Reads a key's value; `undefined`, or the bucket's default, if there is none. */
    value(key: Key, options?: ReadOptions): Promise<V>;
    /** Reads a key. A missing one is no error: `exists` is false, and `value` the bucket's default. */
    get(key: Key, options?: ReadOptions): Promise<Entry<V, T>>;
    /** Overwrites a key. With `replaces`, throws a `Conflict` if the key has changed since that entry. */
    put(key: Key, value: T, options?: PutOptions): Promise<Entry<V, T>>;
    /** Stores a value if there is none. Throws a `Conflict` if there is one. */
    create(key: Key, value: T, options?: CreateOptions): Promise<Entry<V, T>>;
    /** Deletes a key, if it exists. With `replaces`, throws a `Conflict` if the key has changed since that entry. */
    delete(key: Key, options?: DeleteOptions): Promise<void>;
    /**
     * Sets how long a value lives from now on, and keeps the value. Returns whether the key exists. With `replaces`,
     * throws a `Conflict` if the key has changed since that entry.
     */
    touch(key: Key, ttl: Duration | "none", options?: TouchOptions): Promise<boolean>;
    /**
     * Reads a key, lets the function modify `value`, and stores it. Retries on a conflict, so the function may run
     * several times and must have no side effects. Its return value is not stored: returning a new value instead of
     * changing `value` throws a `TypeError`. The value keeps its content type and its metadata.
     */
    update(key: Key, change: (entry: Draft<V, T>) => unknown, options?: WriteOptions): Promise<Entry<V, T>>;
    /**
     * Changes parts of a JSON object without reading it, and returns the incremented numbers by their paths. The bucket
     * needs the property `documents` or `exact`. Throws a `Conflict` if `expect` or a bound fails, or if the key has changed
     * since the entry in `replaces`.
     */
    edit(key: Key, edit: Edit, options?: EditOptions): Promise<Counters>;
    /** Adds to the integer at a path such as `"/visits"`, as `edit` does. Returns the new number. */
    increment(key: Key, path: string, by?: number, options?: IncrementOptions): Promise<number>;
    /**
     * Lists all keys with a prefix, and their values. `start` and `end` are whole keys, including the prefix:
     * `list("ada/", { start: "ada/2026-12-08" })`.
     */
    list(prefix?: Key, options?: ListOptions): AsyncGenerator<Entry<T>, void, undefined>;
    /** The same keys as `list`, without reading their values. */
    keys(prefix?: Key, options?: ListOptions): AsyncGenerator<string, void, undefined>;
    /** Reads one page of the keys with a prefix. `start` and `end` are whole keys, as in `list`. */
    page(prefix?: Key, options?: PageOptions): Promise<Page<T>>;
    /** Counts the keys of `list`, without transferring them. Each page has its own timeout. */
    count(prefix?: Key, options?: ListOptions): Promise<number>;
    /**
     * The entries that match in an index: `find("by-status", ["paid"], { start: "2026-12" })`. `equal` has the values of the
     * first fields. Entries are sorted by the fields, and a key comes once for each match.
     */
    find(index: string, equal?: readonly Scalar[], options?: FindOptions): AsyncGenerator<Entry<T>, void, undefined>;
    /** The same keys as `find`, without their values. */
    findKeys(index: string, equal?: readonly Scalar[], options?: FindOptions): AsyncGenerator<string, void, undefined>;
    /** Some entries of `find`. The page's `next` is the `cursor` of the next ones. */
    findPage(index: string, equal?: readonly Scalar[], options?: FindPageOptions): Promise<Page<T>>;
    /** The first entry of `find`, or `undefined` if nothing matches. */
    findOne(index: string, equal?: readonly Scalar[], options?: FindOptions): Promise<Entry<T> | undefined>;
    /** Counts the entries of `find`, without transferring them. Each page has its own timeout. */
    findCount(index: string, equal?: readonly Scalar[], options?: FindOptions): Promise<number>;
    /** Stores many values, up to 1,000 a request. Throws `SomeFailed` if some could not be stored. */
    putMany(items: Each<readonly [Key, T]>, options?: WriteOptions): Promise<void>;
    /** Reads many keys, in their order. Throws `SomeFailed` if some could not be read. */
    getMany(keys: Each<Key>, options?: ReadOptions): Promise<Entry<V, T>[]>;
    /** Deletes many keys. Throws `SomeFailed` if some could not be deleted. */
    deleteMany(keys: Each<Key>, options?: CallOptions): Promise<void>;
    /** Deletes all keys, and keeps the bucket's properties. Keys that are written meanwhile may stay. */
    clear(options?: CallOptions): Promise<void>;
    /** Removes the bucket with its keys and properties for good. Needs every node, and the right `admin`. */
    drop(options?: Patience): Promise<void>;
    /**
     * Follows the keys with a prefix, page after page, until the caller stops. Pages may be empty. If nodes fail, it
     * retries on others indefinitely. The bucket needs the property `changes`.
     */
    changes(prefix?: Key, options?: ChangesOptions): AsyncGenerator<ChangePage<V, T>, void, undefined>;
    /** Waits until a key differs from an entry, and returns its new entry. After `time`, returns `entry` itself. */
    wait(entry: Entry<V, T>, time: Duration, options?: CallOptions): Promise<Entry<V, T>>;
    /** Begins a batch whose operations all take effect, or none does. The bucket must be exact. */
    atomic(): Atomic<T, V>;
    /**
     * Changes properties of the bucket in the cluster, such as `{ exact: true }`. Returns all of them. A `ttl` may be a
     * number of seconds. Only a real change needs the right `admin`.
     *
     * With `indexes`, it waits until the declared indexes are ready. It throws `Refused` with the code `index-failed` if a
     * unique index finds duplicates, and `Unavailable` with `index-building` if time is up.
     */
    configure(properties: Properties, options?: Patience): Promise<Properties>;
    /** In a session: the key's token, for `resume` in another session. `"new"` if there is none. */
    token(key: Key): string;
    /** In a session: continues from a `token` of the key. `"new"` begins again. */
    resume(key: Key, token: string): void;
    private tokens;
    private begin;
    private store;
}
