"use strict";
var __importDefault = (this && this.__importDefault) || function (mod) {
    return (mod && mod.__esModule) ? mod : { "default": mod };
};
Object.defineProperty(exports, "__esModule", { value: true });
exports.SessionStore = void 0;
const express_session_1 = __importDefault(require("express-session"));
const options_js_1 = require("../options.js");
const backend_js_1 = require("./backend.js");
const sessions_js_1 = require("./sessions.js");
const LEAST_EXTENSION = 0.02;
const MOST_EXPIRIES = 4_096;
class SessionStore extends express_session_1.default.Store {
    backend;
    ttlMs;
    expiries = new Map();
    constructor(nodes, options = {}) {
        super();
        this.ttlMs = (0, options_js_1.milliseconds)("ttl", options?.ttl ?? "1d");
        (0, options_js_1.checkOptions)("SessionStore", options, ["bucket", "ttl"]);
        const { bucket = "express-sessions" } = options;
        this.backend = new backend_js_1.Backend((0, backend_js_1.clientOf)("SessionStore", nodes), bucket, (db) => db.text(bucket, { consistency: "quorum", merge: backend_js_1.merge }));
    }
    get(id, callback) {
        callBack(callback, async () => {
            const json = await this.backend.order.read(id, () => this.find(id));
            return json === undefined ? null : (0, sessions_js_1.fromStored)(id, json);
        });
    }
    set(id, session, callback) {
        callBack(callback, async () => {
            const json = (0, sessions_js_1.toStored)(id, session);
            const store = () => this.change(id, (stored) => stored.set(json));
            if ((0, sessions_js_1.generationIn)(json) === undefined)
                await this.backend.order.save(id, json, store);
            else
                await this.backend.order.write([id], store);
        });
    }
    compareAndSet(id, generation, session, callback) {
        callBack(callback, async () => {
            const json = (0, sessions_js_1.toStored)(id, session);
            await this.write(id, (stored) => stored.compareAndSet(generation, json));
        });
    }
    touch(id, session, callback) {
        callBack(callback, async () => {
            await this.backend.order.writesOf(id);
            const ms = (0, sessions_js_1.remainingMs)(session, this.ttlMs);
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
        const [live, marker] = await this.backend.reads.read((0, sessions_js_1.keysOf)(id));
        this.expiries.delete(id);
        if (!live?.exists)
            return undefined;
        this.expiries.set(id, live.expires?.getTime() ?? Number.POSITIVE_INFINITY);
        const [oldest] = this.expiries.size > MOST_EXPIRIES ? this.expiries.keys() : [];
        if (oldest !== undefined)
            this.expiries.delete(oldest);
        const hasEnded = marker?.exists === true;
        if (!hasEnded && (0, sessions_js_1.generationIn)(live.value) === undefined)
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
        return this.backend.use((bucket) => work(new sessions_js_1.StoredSession(bucket, id, this.ttlMs)));
    }
}
exports.SessionStore = SessionStore;
function callBack(callback, work) {
    const done = callback ?? warn;
    work().then((result) => queueMicrotask(() => done(null, result)), (error) => queueMicrotask(() => done(error)));
}
function warn(error) {
    if (error)
        console.warn(`starling: ${error}`);
}
