"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.KeyvStore = void 0;
const node_crypto_1 = require("node:crypto");
const errors_js_1 = require("../errors.js");
const options_js_1 = require("../options.js");
const json_js_1 = require("../values/json.js");
const backend_js_1 = require("./backend.js");
const failures_js_1 = require("./failures.js");
const MOST_PART_BYTES = 1_000;
const WARN_EVERY_MS = 10_000;
class KeyvStore {
    namespace = undefined;
    opts = { dialect: "etcd", url: "" };
    backend;
    listeners = new Set();
    missIfDown;
    warnedAt = Number.NEGATIVE_INFINITY;
    isKeyv6 = false;
    constructor(nodes, options = {}) {
        (0, options_js_1.checkOptions)("KeyvStore", options, ["bucket", "missIfDown"]);
        const { bucket = "keyv", missIfDown = false } = options;
        const open = (db) => db.json(bucket, { merge: backend_js_1.merge });
        this.missIfDown = missIfDown;
        this.backend = new backend_js_1.Backend((0, backend_js_1.clientOf)("KeyvStore", nodes), bucket, open, {
            failsFast: missIfDown,
        });
    }
    get capabilities() {
        this.isKeyv6 = true;
        return undefined;
    }
    async get(key) {
        const name = this.nameOf(key);
        const load = async () => (await this.backend.reads.read([name]))[0]?.value;
        try {
            const stored = await this.backend.order.read(name, load);
            return (stored && copyOf(stored).value);
        }
        catch (error) {
            if (this.forgives(error))
                return undefined;
            throw this.reported(error);
        }
    }
    async getMany(keys) {
        const names = keys.map((key) => this.nameOf(key));
        const load = () => this.backend.read((bucket) => bucket.getMany(names));
        try {
            const entries = await this.backend.order.readMany(names, load);
            return entries.map(({ value }) => value?.value);
        }
        catch (error) {
            if (this.forgives(error))
                return keys.map(() => undefined);
            throw this.reported(error);
        }
    }
    async has(key) {
        return (await this.get(key)) !== undefined;
    }
    async hasMany(keys) {
        return (await this.getMany(keys)).map((value) => value !== undefined);
    }
    async set(key, value, ttl) {
        const name = this.nameOf(key);
        const stored = copyOf({ key, value });
        const saved = this.backend.order.save(name, stored, async () => {
            try {
                await this.backend.use((bucket) => bucket.put(name, stored, expiring(ttl)));
                return true;
            }
            catch (error) {
                await this.deleteTooLarge(new Map([[name, error]]), error);
                return false;
            }
        });
        return this.unlessDown(saved, false);
    }
    async setMany(items) {
        const names = items.map(({ key }) => this.nameOf(key));
        const latest = new Map(items.map((item, at) => [names[at], item]));
        const byTtl = new Map();
        for (const [name, { key, value, ttl }] of latest) {
            byTtl.set(ttl, (byTtl.get(ttl) ?? new Map()).set(name, copyOf({ key, value })));
        }
        const writes = Array.from(byTtl, ([ttl, group]) => this.unlessDown(this.backend.order.write([...group.keys()], () => this.putMany(group, ttl)), [...group.keys()]));
        const unstored = new Set((await Promise.all(writes)).flat());
        return names.map((name) => !unstored.has(name));
    }
    async delete(key) {
        const name = this.nameOf(key);
        const remove = () => this.backend.use((bucket) => bucket.delete(name, { ifExists: true }));
        try {
            await this.backend.order.write([name], remove);
            return true;
        }
        catch (error) {
            if (error instanceof errors_js_1.Conflict || (0, failures_js_1.retryFailedCondition)(error) || this.forgives(error))
                return false;
            throw error;
        }
    }
    async deleteMany(keys) {
        const removed = await Promise.all(keys.map((key) => this.delete(key)));
        return this.isKeyv6 ? removed : removed.every(Boolean);
    }
    async clear() {
        const prefix = prefixOf(this.namespace);
        await this.backend.order.callsWith(prefix);
        await this.backend.use((bucket) => bucket.deleteMany(bucket.keys(prefix)));
    }
    async *iterator(namespace = this.namespace) {
        const prefix = prefixOf(namespace);
        await this.backend.order.callsWith(prefix);
        try {
            const entries = await this.backend.use(async (bucket) => bucket.list(prefix));
            for await (const { value } of entries)
                yield [value.key, value.value];
        }
        catch (error) {
            throw this.reported(error);
        }
    }
    async disconnect() { }
    on(event, listener) {
        if (event === "error" && listener)
            this.listeners.add(listener);
        return this;
    }
    async unlessDown(call, ifDown) {
        try {
            return await call;
        }
        catch (error) {
            if (this.forgives(error))
                return ifDown;
            throw error;
        }
    }
    forgives(error) {
        if (!this.missIfDown || !(0, failures_js_1.isOutage)(error))
            return false;
        if (performance.now() - this.warnedAt >= WARN_EVERY_MS) {
            this.warnedAt = performance.now();
            this.backend.warn(`the cache is unreachable, so its calls count as misses: ${error.message}`);
        }
        return true;
    }
    reported(error) {
        if (!this.isKeyv6)
            for (const listener of this.listeners)
                listener(error);
        return error;
    }
    async putMany(group, ttl) {
        try {
            await this.backend.use((bucket) => bucket.putMany(group, expiring(ttl)));
            return [];
        }
        catch (error) {
            if (!(error instanceof errors_js_1.SomeFailed))
                throw error;
            await this.deleteTooLarge(error.errors, error);
            return error.keys;
        }
    }
    async deleteTooLarge(failures, error) {
        let hasOtherFailure = false;
        for (const [name, failure] of failures) {
            if ((0, failures_js_1.isTooLarge)(failure)) {
                await this.backend.use((bucket) => bucket.delete(name));
                this.backend.warn(`a value is too large to be cached, so its key is deleted: ${failure.message}`);
            }
            else
                hasOtherFailure = true;
        }
        if (hasOtherFailure)
            throw error;
    }
    nameOf(key) {
        return prefixOf(this.namespace) + partOf(String(key));
    }
}
exports.KeyvStore = KeyvStore;
function copyOf(stored) {
    return typeof stored.value === "string" ? stored : (0, json_js_1.readJson)((0, json_js_1.writeJson)(stored));
}
function expiring(ttlMs) {
    return { ttl: (0, backend_js_1.ttlOf)(ttlMs || Number.POSITIVE_INFINITY) };
}
function prefixOf(namespace = "") {
    return `${partOf(namespace.replace(/[%/]/g, encodeURIComponent))}/`;
}
function partOf(text) {
    if (Buffer.byteLength(text) <= MOST_PART_BYTES && !/^#|\p{Surrogate}/u.test(text))
        return text;
    return `#${(0, node_crypto_1.createHash)("sha256").update(text, "utf16le").digest("hex")}`;
}
