import type { Bucket } from "../bucket.js";
import type { Entry } from "../entry.js";
type Results<T> = ReadonlyMap<string, Entry<T | undefined, T> | Error>;
/** Runs `work` on the bucket, once the call has a slot. */
type Use<T> = (work: (bucket: Bucket<T, T | undefined>) => Promise<Results<T>>) => Promise<Results<T>>;
/** The reads of one bucket. Reads of the same key in one batch share their entry. */
export declare class GatheredReads<T> {
    private readonly use;
    private open;
    constructor(use: Use<T>);
    /** Reads a few keys in one request. */
    read(keys: readonly string[]): Promise<Entry<T | undefined, T>[]>;
    private begin;
}
export {};
