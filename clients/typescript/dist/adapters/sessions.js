// Web sessions in a bucket. With `lww`, a slow save could undo a logout, so markers hide ended sessions.
import { hash } from "node:crypto";
import { Conflict } from "../errors.js";
import { UNITS_MS } from "../options.js";
import { ttlOf } from "./backend.js";
import { retryFailedCondition } from "./failures.js";
/** The time by which a marker outlives its session, for slow requests and late replication. */
const MARGIN_MS = UNITS_MS.d;
const MOST_ATTEMPTS = 3;
/** The keys of one session. Its methods take and return stored JSON, as `toStored` makes it. */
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
        [this.live, this.ended] = keysOf(id);
    }
    /** The session's JSON, unless a marker hides it. */
    async visible(json, hasEnded) {
        if (hasEnded) {
            await this.bucket.delete(this.live);
            return undefined;
        }
        const generation = generationIn(json);
        if (generation === undefined)
            return json;
        // Don't delete a replaced generation: the key may hold the next one by now.
        return (await this.bucket.get(this.replaced(generation))).exists ? undefined : json;
    }
    /** Returns false if the session has ended or expired. */
    async set(json) {
        const session = JSON.parse(json);
        const ms = remainingMs(session, this.defaultTtlMs);
        if (ms <= 0) {
            await this.bucket.delete(this.live);
            return false;
        }
        await this.bucket.put(this.live, json, { ttl: ttlOf(ms), contentType: "application/json" });
        return !(await this.deleteIfEnded());
    }
    /** Saves a session of Fastify. Throws `ENOENT` unless the stored one has the expected generation. */
    async compareAndSet(generation, json) {
        const expected = generation === this.id ? hashOf(this.id) : generation;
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
        const ms = remainingMs(session, this.defaultTtlMs);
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
        const options = { ttl: ttlOf(remainingMs(JSON.parse(json), this.defaultTtlMs)) };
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
    generationOf(json) {
        return generationIn(json) ?? hashOf(this.id);
    }
    replaced(generation) {
        return `replaced/${hashOf(this.id)}/${hashOf(generation)}`;
    }
}
/** The keys of a session's value, and of the marker of its end. */
export function keysOf(id) {
    const name = hashOf(id);
    return [`live/${name}`, `ended/${name}`];
}
/** Keys appear in errors, logs and the web UI. With a hash, nobody can make a cookie from them. */
function hashOf(id) {
    return hash("sha256", id);
}
/** Converts a session to JSON without its id, which Fastify uses as the first generation. */
export function toStored(id, session) {
    const json = JSON.stringify(session);
    if (generationIn(json) !== id)
        return json;
    return JSON.stringify(withGeneration(JSON.parse(json), hashOf(id)));
}
/** Reverses `toStored`. */
export function fromStored(id, json) {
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
/** How long a session should live from now on. */
export function remainingMs({ cookie }, defaultTtlMs) {
    return cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : defaultTtlMs;
}
/** The generation of a session of Fastify. */
export function generationIn(json) {
    // Most sessions have none, and need not be parsed.
    if (!json.includes("__fastifySessionMetadata"))
        return undefined;
    return JSON.parse(json).__fastifySessionMetadata?.generation;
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
