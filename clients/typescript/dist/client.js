// The client, and its options.
import { parseNodes } from "./addresses.js";
import { Bucket } from "./bucket.js";
import { checkBucket } from "./keys.js";
import { checkOptions, milliseconds } from "./options.js";
import { request } from "./raw.js";
import { Session } from "./session.js";
import { Transport } from "./transport.js";
import * as codecs from "./values/codec.js";
import { realWorld } from "./world.js";
const CLIENT_OPTIONS = ["timeout", "consistency", "token", "fetch", "log"];
const BUCKET_OPTIONS = ["timeout", "consistency", "default", "merge", "ttl"];
/** The client of a cluster. Use one for the whole program. It needs no closing. */
export class Client {
    origin;
    constructor(nodes, options = {}, world = realWorld(options.fetch)) {
        checkOptions("Client", options, CLIENT_OPTIONS);
        const { timeout, consistency } = options;
        if (timeout !== undefined)
            milliseconds("timeout", timeout);
        // Files end with a line break, and without an encoding `readFileSync` returns a Buffer.
        const token = options.token?.toString().trim();
        if (token !== undefined && !/^[!-~]+$/.test(token)) {
            throw new TypeError("the token is empty, or has a space or another character that is not valid");
        }
        const headers = token ? { Authorization: `Bearer ${token}` } : {};
        const log = options.log ?? { warn: (message) => console.warn(message) };
        const urls = parseNodes(nodes, { hasToken: token !== undefined });
        const transport = new Transport(urls, headers, log, world);
        this.origin = { transport, defaults: { timeout, consistency } };
    }
    /** @internal */
    get log() {
        return this.origin.transport.log;
    }
    /**
     * Begins a session: a client that reads its own writes, and never an older value than before. That holds for each key, at
     * any consistency level. The session shares this client's connections.
     */
    session() {
        return clientWith({ ...this.origin, session: new Session(this.origin.transport) });
    }
    /** @internal For a cache that counts failures as misses. The client's own timeout overrides `usual`. */
    failingFast(usual) {
        const { timeout = usual, consistency } = this.origin.defaults;
        return clientWith({ ...this.origin, defaults: { timeout, consistency }, failsFast: true });
    }
    json(name, options = {}) {
        checkOptions(`the bucket ${name}`, options, [...BUCKET_OPTIONS, "encode", "decode"]);
        const { encode, decode, ...common } = options;
        return this.open(name, codecs.json({ encode, decode }), common);
    }
    text(name, options = {}) {
        return this.open(name, codecs.text, options);
    }
    bytes(name, options = {}) {
        return this.open(name, codecs.bytes, options);
    }
    /** Sends a request to the rest of the API, such as `GET /v1/cluster`. Throws the errors of other calls. */
    request(method, path, options = {}) {
        return request(this.origin, method, path, options);
    }
    open(name, codec, options) {
        checkBucket(name);
        checkOptions(`the bucket ${name}`, options, BUCKET_OPTIONS);
        const { merge, ttl, default: missing } = options;
        const kind = { bucket: name, codec, merge, missing: copiesOf(missing, codec) };
        const defaults = {
            timeout: options.timeout ?? this.origin.defaults.timeout,
            consistency: options.consistency ?? this.origin.defaults.consistency,
            ttl,
        };
        if (defaults.timeout !== undefined)
            milliseconds("timeout", defaults.timeout);
        return new Bucket({ ...this.origin, kind, defaults });
    }
}
/** The constructor would make another transport. */
function clientWith(origin) {
    return Object.assign(Object.create(Client.prototype), { origin });
}
/** Returns a function that copies a bucket's default, because callers may modify it. */
function copiesOf(value, codec) {
    if (value === undefined)
        return () => undefined;
    try {
        const bytes = codecs.bytesOf(codec.encode(value));
        const copy = () => codec.decode(bytes.slice());
        // Reject an invalid default now, not at the first missing key.
        copy();
        return copy;
    }
    catch (cause) {
        throw new TypeError(`the default is invalid: ${codecs.messageOf(cause)}`, { cause });
    }
}
