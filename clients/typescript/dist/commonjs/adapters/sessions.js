"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.StoredSession = void 0;
exports.keysOf = keysOf;
exports.toStored = toStored;
exports.fromStored = fromStored;
exports.remainingMs = remainingMs;
exports.generationIn = generationIn;
const node_crypto_1 = require("node:crypto");
const errors_js_1 = require("../errors.js");
const options_js_1 = require("../options.js");
const backend_js_1 = require("./backend.js");
const failures_js_1 = require("./failures.js");
const MARGIN_MS = options_js_1.UNITS_MS.d;
const MOST_ATTEMPTS = 3;
class StoredSession {
    bucket;
    id;
    defaultTtlMs;
    live;
    ended;
    constructor(bucket, id, defaultTtlMs) {
        this.bucket = bucket;
        this.id = id;
        this.defaultTtlMs = defaultTtlMs;
        [this.live, this.ended] = keysOf(id);
    }
    async visible(json, hasEnded) {
        if (hasEnded) {
            await this.bucket.delete(this.live);
            return undefined;
        }
        const generation = generationIn(json);
        if (generation === undefined)
            return json;
        return (await this.bucket.get(this.replaced(generation))).exists ? undefined : json;
    }
    async set(json) {
        const session = JSON.parse(json);
        const ms = remainingMs(session, this.defaultTtlMs);
        if (ms <= 0) {
            await this.bucket.delete(this.live);
            return false;
        }
        await this.bucket.put(this.live, json, { ttl: (0, backend_js_1.ttlOf)(ms), contentType: "application/json" });
        return !(await this.deleteIfEnded());
    }
    async compareAndSet(generation, json) {
        const expected = generation === this.id ? hashOf(this.id) : generation;
        const previous = await this.replace(expected, json);
        if (previous.value === json)
            await this.touch(JSON.parse(json));
        if (this.generationOf(json) !== expected)
            await this.mark(this.replaced(expected), previous);
        if (await this.deleteIfEnded())
            throw gone();
    }
    async touch(session) {
        const live = await this.bucket.get(this.live);
        const ms = remainingMs(session, this.defaultTtlMs);
        if (!live.expires || Date.now() + ms <= live.expires.getTime())
            return;
        try {
            await this.bucket.touch(this.live, (0, backend_js_1.ttlOf)(ms), { replaces: live });
        }
        catch (error) {
            if (!(error instanceof errors_js_1.Conflict || (0, failures_js_1.retryFailedCondition)(error)))
                throw error;
        }
    }
    async destroy() {
        try {
            await this.mark(this.ended, await this.bucket.get(this.live));
        }
        finally {
            await this.bucket.delete(this.live);
        }
    }
    async replace(expected, json) {
        const options = { ttl: (0, backend_js_1.ttlOf)(remainingMs(JSON.parse(json), this.defaultTtlMs)) };
        let previous;
        for (let attempt = 1;; attempt += 1) {
            const accepted = attempt === 1 ? [expected] : [expected, this.generationOf(json)];
            const change = (draft) => {
                if (!draft.exists || !accepted.includes(this.generationOf(draft.value)))
                    throw gone();
                previous = { ...draft };
                draft.value = json;
            };
            try {
                await this.bucket.update(this.live, change, options);
                return previous;
            }
            catch (error) {
                if (!(0, failures_js_1.retryFailedCondition)(error) || attempt === MOST_ATTEMPTS)
                    throw error;
            }
        }
    }
    async mark(key, live) {
        const neededMs = Math.max(lifetimeMs(live), this.defaultTtlMs) + MARGIN_MS;
        const ttl = (0, backend_js_1.ttlOf)(Math.max(neededMs, lifetimeMs(await this.bucket.get(key))));
        await this.bucket.put(key, "", { ttl });
    }
    async deleteIfEnded() {
        const { exists } = await this.bucket.get(this.ended);
        if (exists)
            await this.bucket.delete(this.live);
        return exists;
    }
    generationOf(json) {
        return generationIn(json) ?? hashOf(this.id);
    }
    replaced(generation) {
        return `replaced/${hashOf(this.id)}/${hashOf(generation)}`;
    }
}
exports.StoredSession = StoredSession;
function keysOf(id) {
    const name = hashOf(id);
    return [`live/${name}`, `ended/${name}`];
}
function hashOf(id) {
    return (0, node_crypto_1.hash)("sha256", id);
}
function toStored(id, session) {
    const json = JSON.stringify(session);
    if (generationIn(json) !== id)
        return json;
    return JSON.stringify(withGeneration(JSON.parse(json), hashOf(id)));
}
function fromStored(id, json) {
    const session = JSON.parse(json);
    const generation = session.__fastifySessionMetadata?.generation;
    return generation !== undefined && generation === hashOf(id)
        ? withGeneration(session, id)
        : session;
}
function withGeneration(session, generation) {
    return {
        ...session,
        __fastifySessionMetadata: { ...session.__fastifySessionMetadata, generation },
    };
}
function remainingMs({ cookie }, defaultTtlMs) {
    return cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : defaultTtlMs;
}
function generationIn(json) {
    if (!json.includes("__fastifySessionMetadata"))
        return undefined;
    return JSON.parse(json).__fastifySessionMetadata?.generation;
}
function lifetimeMs({ exists, expires, modified = new Date() }) {
    if (!exists)
        return 0;
    return expires ? expires.getTime() - modified.getTime() : Number.POSITIVE_INFINITY;
}
function gone() {
    return Object.assign(new Error("the session has ended, or was regenerated"), { code: "ENOENT" });
}
