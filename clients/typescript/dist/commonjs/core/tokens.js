"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Tokens = exports.NEW = void 0;
const keys_js_1 = require("../keys.js");
exports.NEW = "new";
const MOST_KEYS = 10_000;
const EXACT_MARK = "x";
class Tokens {
    ofKeys = new Map();
    ofBuckets = new Map();
    ofBucket(bucket) {
        return this.ofBuckets.get(bucket);
    }
    ofKey(bucket, key) {
        return this.ofKeys.get((0, keys_js_1.keyPath)(bucket, key)) ?? this.ofBucket(bucket) ?? exports.NEW;
    }
    advanceBucket(bucket, token) {
        if (token > (this.ofBucket(bucket) ?? ""))
            this.ofBuckets.set(bucket, token);
    }
    advance(bucket, key, sent, received) {
        if (!received)
            return;
        if (!received.startsWith(EXACT_MARK)) {
            if (sent.startsWith(EXACT_MARK))
                this.ofBuckets.delete(bucket);
            else if ((this.ofKeys.get((0, keys_js_1.keyPath)(bucket, key)) ?? sent) !== sent)
                return;
        }
        this.store(bucket, key, received);
    }
    resume(bucket, key, token) {
        if (typeof token !== "string" || !/^[\w-]+$/.test(token)) {
            throw new TypeError('this is not a session token: pass the result of token(key), or "new"');
        }
        if (token === exports.NEW) {
            this.ofKeys.delete((0, keys_js_1.keyPath)(bucket, key));
            this.ofBuckets.delete(bucket);
        }
        else
            this.store(bucket, key, token);
    }
    store(bucket, key, token) {
        const path = (0, keys_js_1.keyPath)(bucket, key);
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
exports.Tokens = Tokens;
