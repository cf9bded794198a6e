// The store for express-session and @fastify/session.
import expressSession from "express-session";
import { checkOptions, milliseconds } from "../options.js";
import { Backend, clientOf, merge } from "./backend.js";
import { fromStored, generationIn, keysOf, remainingMs, StoredSession, toStored, } from "./sessions.js";
/** A touch is skipped unless it extends a session by this share of its lifetime. */
const LEAST_EXTENSION = 0.02;
/** A touch follows the read of the same request, so only the latest reads matter. */
const MOST_EXPIRIES = 4_096;
/** Keeps sessions in Starling. A destroyed session stays destroyed, even if a slower request saves it. */
export class SessionStore extends expressSession.Store {
    backend;
    ttlMs;
    /** When the sessions expire that were read last, by their ids. */
    expiries = new Map();
    constructor(nodes, options = {}) {
        super();
        // This comes first, because the error of `checkOptions` advises "none", which sessions don't allow.
        this.ttlMs = milliseconds("ttl", options?.ttl ?? "1d");
        checkOptions("SessionStore", options, ["bucket", "ttl"]);
        const { bucket = "express-sessions" } = options;
        // `db.json` would refuse some sessions that `JSON.stringify` accepts.
        this.backend = new Backend(clientOf("SessionStore", nodes), bucket, (db) => db.text(bucket, { consistency: "quorum", merge }));
    }
    get(id, callback) {
        callBack(callback, async () => {
            const json = await this.backend.order.read(id, () => this.find(id));
            return json === undefined ? null : fromStored(id, json);
        });
    }
    set(id, session, callback) {
        callBack(callback, async () => {
            const json = toStored(id, session);
            const store = () => this.change(id, (stored) => stored.set(json));
            // A marker may hide a generation, so a later read can't take its value from this save.
            if (generationIn(json) === undefined)
                await this.backend.order.save(id, json, store);
            else
                await this.backend.order.write([id], store);
        });
    }
    /** For Fastify. Fails with the code `ENOENT` if the session was destroyed or regenerated. */
    compareAndSet(id, generation, session, callback) {
        callBack(callback, async () => {
            const json = toStored(id, session);
            await this.write(id, (stored) => stored.compareAndSet(generation, json));
        });
    }
    touch(id, session, callback) {
        callBack(callback, async () => {
            await this.backend.order.writesOf(id);
            const ms = remainingMs(session, this.ttlMs);
            const extensionMs = Date.now() + ms - (this.expiries.get(id) ?? Number.NEGATIVE_INFINITY);
            if (extensionMs < ms * LEAST_EXTENSION)
                return;
            await this.change(id, (stored) => stored.touch(session));
        });
    }
    destroy(id, callback) {
        callBack(callback, () => this.write(id, (stored) => stored.destroy()));
    }
    async find(id) {
        const [live, marker] = await this.backend.reads.read(keysOf(id));
        this.expiries.delete(id);
        if (!live?.exists)
            return undefined;
        this.expiries.set(id, live.expires?.getTime() ?? Number.POSITIVE_INFINITY);
        const [oldest] = this.expiries.size > MOST_EXPIRIES ? this.expiries.keys() : [];
        if (oldest !== undefined)
            this.expiries.delete(oldest);
        const hasEnded = marker?.exists === true;
        if (!hasEnded && generationIn(live.value) === undefined)
            return live.value;
        return this.use(id, (stored) => stored.visible(live.value, hasEnded));
    }
    write(id, work) {
        return this.backend.order.write([id], () => this.change(id, work));
    }
    change(id, work) {
        this.expiries.delete(id);
        return this.use(id, work);
    }
    use(id, work) {
        return this.backend.use((bucket) => work(new StoredSession(bucket, id, this.ttlMs)));
    }
}
/** Calls back outside the promise, so that a callback that throws is an ordinary uncaught exception. */
function callBack(callback, work) {
    const done = callback ?? warn;
    work().then((result) => queueMicrotask(() => done(null, result)), (error) => queueMicrotask(() => done(error)));
}
/** Keeps a failed logout from passing unnoticed if the application gave no callback. */
function warn(error) {
    if (error)
        console.warn(`starling: ${error}`);
}
