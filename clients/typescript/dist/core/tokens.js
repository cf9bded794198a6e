// The tokens that a session keeps.
import { keyPath } from "../keys.js";
export const NEW = "new";
const MOST_KEYS = 10_000;
/** Begins a token that covers a whole exact bucket. Later tokens sort after earlier ones. */
const EXACT_MARK = "x";
/** A token for each exact bucket, and for the keys of other buckets that were used last. */
export class Tokens {
    /** By the paths of the keys, the oldest first. */
    ofKeys = new Map();
    ofBuckets = new Map();
    ofBucket(bucket) {
        return this.ofBuckets.get(bucket);
    }
    ofKey(bucket, key) {
        // The key's own token comes first: the bucket's may be from a cookie that is damaged or out of date.
        return this.ofKeys.get(keyPath(bucket, key)) ?? this.ofBucket(bucket) ?? NEW;
    }
    advanceBucket(bucket, token) {
        if (token > (this.ofBucket(bucket) ?? ""))
            this.ofBuckets.set(bucket, token);
    }
    /** Takes the token of a response, unless `resume` has replaced the one that was sent. */
    advance(bucket, key, sent, received) {
        if (!received)
            return;
        if (!received.startsWith(EXACT_MARK)) {
            // The exact bucket was dropped, and an ordinary one has its name.
            if (sent.startsWith(EXACT_MARK))
                this.ofBuckets.delete(bucket);
            else if ((this.ofKeys.get(keyPath(bucket, key)) ?? sent) !== sent)
                return;
        }
        this.store(bucket, key, received);
    }
    /** Takes a token of another session. It may come from a cookie, and has to fit into a header. */
    resume(bucket, key, token) {
        if (typeof token !== "string" || !/^[\w-]+$/.test(token)) {
            throw new TypeError('this is not a session token: pass the result of token(key), or "new"');
        }
        if (token === NEW) {
            this.ofKeys.delete(keyPath(bucket, key));
            this.ofBuckets.delete(bucket);
        }
        else
            this.store(bucket, key, token);
    }
    store(bucket, key, token) {
        const path = keyPath(bucket, key);
        this.ofKeys.delete(path);
        if (token.startsWith(EXACT_MARK))
            this.advanceBucket(bucket, token);
        else
            this.ofKeys.set(path, token);
        if (this.ofKeys.size <= MOST_KEYS)
            return;
        const [oldest = ""] = this.ofKeys.keys();
        this.ofKeys.delete(oldest);
    }
}
