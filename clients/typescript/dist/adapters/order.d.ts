import type { Slots } from "./slots.js";
/** Stores a value. Returns whether reads now find it. */
export type Store = () => Promise<boolean>;
/** The open calls of one bucket. A write waits for all earlier calls of its keys, and a read for the earlier writes. */
export declare class KeyOrder<V> {
    private readonly slots;
    private readonly lines;
    constructor(slots: Slots);
    /** Reads a key with `load`, or takes the value of the save before it. */
    read(key: string, load: () => Promise<V | undefined>): Promise<V | undefined>;
    readMany<R>(keys: readonly string[], load: () => Promise<R>): Promise<R>;
    /** Replaces a key's whole value. If a later save takes its place, both have the same result. */
    save(key: string, value: V, store: Store): Promise<boolean>;
    /** Changes keys in any other way. */
    write<R>(keys: readonly string[], work: () => Promise<R>): Promise<R>;
    /** Waits for the earlier writes of a key. Later calls don't wait for the caller. */
    writesOf(key: string): Promise<void>;
    /** Waits for the earlier calls of all keys with a prefix. Later calls don't wait for the caller. */
    callsWith(prefix: string): Promise<void>;
    private after;
    private enter;
    private lineOf;
}
