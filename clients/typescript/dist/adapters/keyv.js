// The store for Keyv. It has the contract of Keyv 5, with a relative ttl, to which Keyv 6 adapts.
import { createHash } from "node:crypto";
import { Conflict } from "../errors.js";
import { checkOptions } from "../options.js";
import { Backend, clientOf, merge, retryFailedCondition, ttlOf } from "./backend.js";
/** A namespace and a key have to fit in 2,048 bytes together. */
const MOST_PART_BYTES = 1_000;
/** More calls would use up their timeouts while they wait for connections. */
const CALLS_AT_ONCE = 16;
/** Keeps the values of one Keyv instance in Starling. */
export class KeyvStore {
    /** Set by Keyv. */
    namespace = undefined;
    /** Keyv 5 offers `iterator` only for the dialects on its own list. */
    opts = { dialect: "etcd" };
    backend;
    isKeyv6 = false;
    constructor(nodes, options = {}) {
        checkOptions("KeyvStore", options, ["bucket"]);
        const { bucket = "keyv" } = options;
        this.backend = new Backend(clientOf("KeyvStore", nodes), bucket, (db) => db.json(bucket, { merge }));
    }
    /** @internal Only Keyv 6 reads this property, and nothing else tells the versions apart. */
    get capabilities() {
        this.isKeyv6 = true;
        return undefined;
    }
    async get(key) {
        const name = this.nameOf(key);
        return (await this.backend.use((bucket) => bucket.value(name)))?.value;
    }
    async getMany(keys) {
        const names = keys.map((key) => this.nameOf(key));
        const entries = await this.backend.use((bucket) => bucket.getMany(names));
        return entries.map(({ value }) => value?.value);
    }
    async has(key) {
        return (await this.get(key)) !== undefined;
    }
    async hasMany(keys) {
        return (await this.getMany(keys)).map((value) => value !== undefined);
    }
    async set(key, value, ttl) {
        const name = this.nameOf(key);
        await this.backend.use((bucket) => bucket.put(name, { key, value }, expiring(ttl)));
        return true;
    }
    // biome-ignore lint/suspicious/noExplicitAny: Keyv 5 declares `void`, but returns this result as `boolean[]`.
    async setMany(items) {
        const latest = new Map(items.map((item) => [this.nameOf(item.key), item]));
        const byTtl = new Map();
        for (const [name, { key, value, ttl }] of latest) {
            byTtl.set(ttl, (byTtl.get(ttl) ?? new Map()).set(name, { key, value }));
        }
        await mapBounded([...byTtl], ([ttl, group]) => this.backend.use((bucket) => bucket.putMany(group, expiring(ttl))));
        return items.map(() => true);
    }
    /** Returns true only if it has certainly removed a value. */
    async delete(key) {
        const name = this.nameOf(key);
        try {
            await this.backend.use((bucket) => bucket.delete(name, { ifExists: true }));
            return true;
        }
        catch (error) {
            if (error instanceof Conflict || retryFailedCondition(error))
                return false;
            throw error;
        }
    }
    // biome-ignore lint/suspicious/noExplicitAny: Keyv 5 needs one boolean, and Keyv 6 one for each key.
    async deleteMany(keys) {
        const removed = await mapBounded(keys, (key) => this.delete(key));
        return this.isKeyv6 ? removed : removed.every(Boolean);
    }
    async clear() {
        const prefix = prefixOf(this.namespace);
        await this.backend.use((bucket) => bucket.deleteMany(bucket.keys(prefix)));
    }
    async *iterator(namespace = this.namespace) {
        const entries = await this.backend.use(async (bucket) => bucket.list(prefixOf(namespace)));
        for await (const { value } of entries)
            yield [value.key, value.value];
    }
    /** Does nothing, because a client needs no closing. */
    async disconnect() { }
    /** Does nothing, because calls throw their errors. Keyv's types require this method. */
    on() {
        return this;
    }
    nameOf(key) {
        return prefixOf(this.namespace) + partOf(String(key));
    }
}
/** To Keyv, 0 means no expiry too. */
function expiring(ttlMs) {
    return { ttl: ttlOf(ttlMs || Number.POSITIVE_INFINITY) };
}
/** Escapes the separator, so that no namespace's prefix begins with that of another. */
function prefixOf(namespace = "") {
    return `${partOf(namespace.replace(/[%/]/g, encodeURIComponent))}/`;
}
/** Hashes a text that is too long, is not valid Unicode, or looks like a hash. */
function partOf(text) {
    if (Buffer.byteLength(text) <= MOST_PART_BYTES && !/^#|\p{Surrogate}/u.test(text))
        return text;
    return `#${createHash("sha256").update(text, "utf16le").digest("hex")}`;
}
async function mapBounded(items, call) {
    const results = [];
    for (let at = 0; at < items.length; at += CALLS_AT_ONCE) {
        results.push(...(await Promise.all(items.slice(at, at + CALLS_AT_ONCE).map(call))));
    }
    return results;
}
