import { type Attributes } from "./attributes.js";
import { type Counters, type Edit } from "./edits.js";
import { type Entry } from "./entry.js";
import type { Key } from "./keys.js";
import { type CallOptions, type DeleteOptions, type EditOptions, type PutOptions } from "./options.js";
/** The entry of an operation. `counters` is empty, except after an edit with increments. An edit's entry has no `value`. */
export type AtomicEntry<V, T = V> = Entry<V, T> & {
    readonly counters: Counters;
};
/** Collects the operations of an atomic batch. Nothing is sent before `commit`. */
export declare class Atomic<T extends V, V = T> {
    private readonly scope;
    private readonly planned;
    /** Stores a value. With `replaces`, the batch fails if the key has changed since that entry. */
    put(key: Key, value: T, options?: Pick<PutOptions, "replaces" | "ifExists" | "ttl"> & Attributes): this;
    /** Stores a value. The batch fails if the key has one. */
    create(key: Key, value: T, options?: Pick<PutOptions, "ttl"> & Attributes): this;
    /** Deletes a key. With `replaces`, the batch fails if the key has changed since that entry. */
    delete(key: Key, options?: Pick<DeleteOptions, "replaces" | "ifExists">): this;
    /** Edits a JSON object. The batch fails if `expect` or a bound fails. The entry has `counters`, and no value. */
    edit(key: Key, edit: Edit, options?: Pick<EditOptions, "replaces" | "ifExists" | "ttl">): this;
    /** Adds to the integer at a path, as `edit` does. */
    increment(key: Key, path: string, by?: number, options?: Pick<EditOptions, "ifExists" | "ttl">): this;
    /** Reads a key. The read sees the operations before it. */
    get(key: Key): this;
    /** Reads the key of an entry. The batch fails if the key has changed since that entry. */
    check(entry: Entry<unknown>): this;
    /**
     * Does all operations at one moment, and returns an entry for each. If a condition fails, nothing is written, and the
     * `keys` of the `Conflict` name the keys that have changed.
     */
    commit(options?: CallOptions): Promise<AtomicEntry<V, T>[]>;
    private entry;
    private store;
    private add;
}
