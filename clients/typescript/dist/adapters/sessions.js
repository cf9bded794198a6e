// Web sessions in a bucket. With `lww`, a slow save could undo a logout, so markers hide ended sessions.
import { Conflict, SomeFailed } from "../errors.js";
import { UNITS_MS } from "../options.js";
import { retryFailedCondition, ttlOf } from "./backend.js";
/** The time by which a marker outlives its session, for slow requests and late replication. */
const MARGIN_MS = UNITS_MS.d;
const MOST_ATTEMPTS = 3;
/** The keys of one session. */
export class StoredSession {
    bucket;
    id;
    defaultTtlMs;
    live;
    ended;
    constructor(bucket, id, defaultTtlMs) {
        this.bucket = bucket;
        this.id = id;
        this.defaultTtlMs = defaultTtlMs;
        this.live = `live/${id}`;
        this.ended = `ended/${id}`;
    }
    async get() {
        const [live, marker] = await this.bucket.getMany([this.live, this.ended]).catch((error) => {
            throw error instanceof SomeFailed ? [...error.errors.values()][0] : error;
        });
        if (!live?.exists)
            return null;
        if (marker?.exists) {
            await this.bucket.delete(this.live);
            return null;
        }
        const session = JSON.parse(live.value);
        const generation = session.__fastifySessionMetadata?.generation;
        if (generation === undefined)
            return session;
        // Don't delete a replaced generation: the key may hold the next one by now.
        return (await this.bucket.get(this.replaced(generation))).exists ? null : session;
    }
    async set(json) {
        const ms = this.remainingMs(JSON.parse(json));
        if (ms <= 0)
            return this.bucket.delete(this.live);
        await this.bucket.put(this.live, json, { ttl: ttlOf(ms), contentType: "application/json" });
        await this.deleteIfEnded();
    }
    /** Saves a session of Fastify. Throws `ENOENT` unless the stored one has the expected generation. */
    async compareAndSet(expected, json) {
        const previous = await this.replace(expected, json);
        // `update` skips an unchanged value, and so would not renew it.
        if (previous.value === json)
            await this.touch(JSON.parse(json));
        if (this.generationOf(json) !== expected)
            await this.mark(this.replaced(expected), previous);
        if (await this.deleteIfEnded())
            throw gone();
    }
    /** Only extends the expiry, because a slow request may have an outdated cookie. */
    async touch(session) {
        const live = await this.bucket.get(this.live);
        const ms = this.remainingMs(session);
        if (!live.expires || Date.now() + ms <= live.expires.getTime())
            return;
        try {
            await this.bucket.touch(this.live, ttlOf(ms), { replaces: live });
        }
        catch (error) {
            if (!(error instanceof Conflict || retryFailedCondition(error)))
                throw error;
        }
    }
    /** Writes the marker first. A concurrent save then either sees the marker, or precedes the delete. */
    async destroy() {
        try {
            await this.mark(this.ended, await this.bucket.get(this.live));
        }
        finally {
            // A full quota refuses the marker, but allows the delete.
            await this.bucket.delete(this.live);
        }
    }
    /** Returns the entry that was replaced. */
    async replace(expected, json) {
        const options = { ttl: ttlOf(this.remainingMs(JSON.parse(json))) };
        let previous;
        for (let attempt = 1;; attempt += 1) {
            // An earlier attempt may have stored the new generation.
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
                if (!retryFailedCondition(error) || attempt === MOST_ATTEMPTS)
                    throw error;
            }
        }
    }
    /** Reads the marker after `live`: if another logout has deleted the session, its longer marker is then visible. */
    async mark(key, live) {
        const neededMs = Math.max(lifetimeMs(live), this.defaultTtlMs) + MARGIN_MS;
        const ttl = ttlOf(Math.max(neededMs, lifetimeMs(await this.bucket.get(key))));
        await this.bucket.put(key, "", { ttl });
    }
    async deleteIfEnded() {
        const { exists } = await this.bucket.get(this.ended);
        if (exists)
            await this.bucket.delete(this.live);
        return exists;
    }
    remainingMs({ cookie }) {
        return cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.defaultTtlMs;
    }
    generationOf(json) {
        return JSON.parse(json).__fastifySessionMetadata?.generation ?? this.id;
    }
    replaced(generation) {
        return `replaced/${this.id}/${generation}`;
    }
}
/** The `ttl` with which an entry was written. */
function lifetimeMs({ exists, expires, modified = new Date() }) {
    if (!exists)
        return 0;
    return expires ? expires.getTime() - modified.getTime() : Number.POSITIVE_INFINITY;
}
function gone() {
    return Object.assign(new Error("the session has ended, or was regenerated"), { code: "ENOENT" });
}
