// The store for express-session and @fastify/session.
import expressSession from "express-session";
import { checkOptions, milliseconds } from "../options.js";
import { Backend, clientOf, merge } from "./backend.js";
import { StoredSession } from "./sessions.js";
/** Keeps sessions in Starling. A destroyed session stays destroyed, even if a slower request saves it. */
export class SessionStore extends expressSession.Store {
    backend;
    ttlMs;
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
        this.run(id, callback, (stored) => stored.get());
    }
    set(id, session, callback) {
        this.run(id, callback, (stored) => stored.set(JSON.stringify(session)));
    }
    /** For Fastify. Fails with the code `ENOENT` if the session was destroyed or regenerated. */
    compareAndSet(id, generation, session, callback) {
        this.run(id, callback, (stored) => stored.compareAndSet(generation, JSON.stringify(session)));
    }
    touch(id, session, callback) {
        this.run(id, callback, (stored) => stored.touch(session));
    }
    destroy(id, callback) {
        this.run(id, callback, (stored) => stored.destroy());
    }
    /** Calls back outside the promise, so that a callback that throws is an ordinary uncaught exception. */
    run(id, callback, work) {
        const done = callback ?? warn;
        this.backend
            .use((bucket) => work(new StoredSession(bucket, id, this.ttlMs)))
            .then((result) => queueMicrotask(() => done(null, result)), (error) => queueMicrotask(() => done(error)));
    }
}
/** Keeps a failed logout from passing unnoticed if the application gave no callback. */
function warn(error) {
    if (error)
        console.warn(`starling: ${error}`);
}
