import { type Key } from "../keys.js";
export declare const NEW = "new";
/** A token for each exact bucket, and for the keys of other buckets that were used last. */
export declare class Tokens {
    /** By the paths of the keys, the oldest first. */
    private readonly ofKeys;
    private readonly ofBuckets;
    ofBucket(bucket: string): string | undefined;
    ofKey(bucket: string, key: Key): string;
    advanceBucket(bucket: string, token: string): void;
    /** Takes the token of a response, unless `resume` has replaced the one that was sent. */
    advance(bucket: string, key: Key, sent: string, received: string | null | undefined): void;
    /** Takes a token of another session. It may come from a cookie, and has to fit into a header. */
    resume(bucket: string, key: Key, token: string): void;
    private store;
}
