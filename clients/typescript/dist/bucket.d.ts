import { Atomic } from "./atomic.js";
import { type ChangePage } from "./changes.js";
import { type Counters, type Edit } from "./edits.js";
import { type Entry } from "./entry.js";
import { type Key } from "./keys.js";
import { type Page } from "./lists.js";
import { type Each } from "./operations.js";
import { type CallOptions, type ChangesOptions, type CreateOptions, type DeleteOptions, type Duration, type EditOptions, type FindOptions, type FindPageOptions, type ListOptions, type PageOptions, type Patience, type PutOptions, type ReadOptions, type Scalar, type WriteOptions } from "./options.js";
import { type Properties } from "./properties.js";
import { type Draft } from "./update.js";
/** Keys with values of one type. `V` is what reads give: `undefined` too, where the bucket has no default. */
export declare class Bucket<T extends V, V = T> {
    private readonly scope;
    /** Reads a key's value; `undefined`, or the bucket's default, if there is none. */
    value(key: Key, options?: ReadOptions): Promise<V>;
    /** Reads a key. A missing one is no error: `exists` is false, and `value` the bucket's default. */
    get(key: Key, options?: ReadOptions): Promise<Entry<V, T>>;
    /** Stores a value, and replaces whatever is there; with `replaces` only what was read or written before. */
    put(key: Key, value: T, options?: PutOptions): Promise<Entry<V, T>>;
    /** Stores a value if there is none. Throws a `Conflict` if there is one. */
    create(key: Key, value: T, options?: CreateOptions): Promise<Entry<V, T>>;
    /** Deletes a key, if it is there; with `replaces` only if it is as it was read or written before. */
    delete(key: Key, options?: DeleteOptions): Promise<void>;
    /**
     * Sets how long a value lives from now on, and keeps the value. Returns whether the key has one. With `replaces` only
     * if it is as it was read or written before.
     */
    touch(key: Key, ttl: Duration | "none", options?: DeleteOptions): Promise<boolean>;
    /**
     * Reads a key, has the function change `value`, and stores it. If another writer was faster, it begins again: so the
     * function may run several times, and must do nothing else. What it returns is not stored: if it changes
     * nothing, and returns something that is not in the value, such as a sum or a new object, that is a `TypeError`.
     * The value keeps its content type and its metadata.
     */
    update(key: Key, change: (entry: Draft<V, T>) => unknown, options?: WriteOptions): Promise<Entry<V, T>>;
    /**
     * Changes parts of a JSON object without reading it, and returns the incremented numbers by their paths. The bucket
     * needs the property `documents` or `exact`. Throws a `Conflict` if a bound fails, or if the key has changed since the
     * entry in `replaces`.
     */
    edit(key: Key, edit: Edit, options?: EditOptions): Promise<Counters>;
    /** Adds to the integer at a path such as `"/visits"`, as `edit` does. Returns the new number. */
    increment(key: Key, path: string, by?: number, options?: WriteOptions): Promise<number>;
    /**
     * All keys that begin so, with their values. `start` and `end` are whole keys, also beside a prefix:
     * `list("ada/", { start: "ada/2026-12-08" })`.
     */
    list(prefix?: Key, options?: ListOptions): AsyncGenerator<Entry<T>, void, undefined>;
    /** The same keys as `list`, without reading their values. */
    keys(prefix?: Key, options?: ListOptions): AsyncGenerator<string, void, undefined>;
    /** Some of the keys that begin so: for a "more" button. `start` and `end` are whole keys, as those of `list`. */
    page(prefix?: Key, options?: PageOptions): Promise<Page<T>>;
    /**
     * The entries that match in an index: `find("by-status", ["paid"], { start: "2026-12" })`. `equal` has the values of the
     * first fields. Entries are sorted by the fields, and a key comes once for each match.
     */
    find(index: string, equal?: readonly Scalar[], options?: FindOptions): AsyncGenerator<Entry<T>, void, undefined>;
    /** The same keys as `find`, without their values. */
    findKeys(index: string, equal?: readonly Scalar[], options?: FindOptions): AsyncGenerator<string, void, undefined>;
    /** Some entries of `find`. The page's `next` is the `cursor` of the next ones. */
    findPage(index: string, equal?: readonly Scalar[], options?: FindPageOptions): Promise<Page<T>>;
    /** Stores many values, up to 1,000 a request. Throws `SomeFailed` if some could not be stored. */
    putMany(items: Each<readonly [Key, T]>, options?: WriteOptions): Promise<void>;
    /** Reads many keys, in their order. Throws `SomeFailed` if some could not be read. */
    getMany(keys: Each<Key>, options?: ReadOptions): Promise<Entry<V, T>[]>;
    /** Deletes many keys. Throws `SomeFailed` if some could not be deleted. */
    deleteMany(keys: Each<Key>, options?: CallOptions): Promise<void>;
    /**
     * Follows the keys that begin so, page after page, until the caller stops. Pages may be empty. If nodes fail, it tries
     * others without end. The bucket needs the property `changes`.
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
