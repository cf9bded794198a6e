"use strict";
var __createBinding = (this && this.__createBinding) || (Object.create ? (function(o, m, k, k2) {
    if (k2 === undefined) k2 = k;
    var desc = Object.getOwnPropertyDescriptor(m, k);
    if (!desc || ("get" in desc ? !m.__esModule : desc.writable || desc.configurable)) {
      desc = { enumerable: true, get: function() { return m[k]; } };
    }
    Object.defineProperty(o, k2, desc);
}) : (function(o, m, k, k2) {
    if (k2 === undefined) k2 = k;
    o[k2] = m[k];
}));
var __setModuleDefault = (this && this.__setModuleDefault) || (Object.create ? (function(o, v) {
    Object.defineProperty(o, "default", { enumerable: true, value: v });
}) : function(o, v) {
    o["default"] = v;
});
var __importStar = (this && this.__importStar) || (function () {
    var ownKeys = function(o) {
        ownKeys = Object.getOwnPropertyNames || function (o) {
            var ar = [];
            for (var k in o) if (Object.prototype.hasOwnProperty.call(o, k)) ar[ar.length] = k;
            return ar;
        };
        return ownKeys(o);
    };
    return function (mod) {
        if (mod && mod.__esModule) return mod;
        var result = {};
        if (mod != null) for (var k = ownKeys(mod), i = 0; i < k.length; i++) if (k[i] !== "default") __createBinding(result, mod, k[i]);
        __setModuleDefault(result, mod);
        return result;
    };
})();
Object.defineProperty(exports, "__esModule", { value: true });
exports.Client = void 0;
const addresses_js_1 = require("./addresses.js");
const bucket_js_1 = require("./bucket.js");
const keys_js_1 = require("./keys.js");
const options_js_1 = require("./options.js");
const raw_js_1 = require("./raw.js");
const session_js_1 = require("./session.js");
const transport_js_1 = require("./transport.js");
const codecs = __importStar(require("./values/codec.js"));
const world_js_1 = require("./world.js");
const CLIENT_OPTIONS = ["timeout", "consistency", "token", "fetch", "log"];
const BUCKET_OPTIONS = ["timeout", "consistency", "default", "merge", "ttl"];
class Client {
    origin;
    constructor(nodes, options = {}, world = (0, world_js_1.realWorld)(options.fetch)) {
        (0, options_js_1.checkOptions)("Client", options, CLIENT_OPTIONS);
        const { timeout, consistency } = options;
        if (timeout !== undefined)
            (0, options_js_1.milliseconds)("timeout", timeout);
        const token = options.token?.toString().trim();
        if (token !== undefined && !/^[!-~]+$/.test(token)) {
            throw new TypeError("the token is empty, or has a space or another character that is not valid");
        }
        const headers = token ? { Authorization: `Bearer ${token}` } : {};
        const log = options.log ?? { warn: (message) => console.warn(message) };
        const urls = (0, addresses_js_1.parseNodes)(nodes, { hasToken: token !== undefined });
        const transport = new transport_js_1.Transport(urls, headers, log, world);
        this.origin = { transport, defaults: { timeout, consistency } };
    }
    get log() {
        return this.origin.transport.log;
    }
    session() {
        return clientWith({ ...this.origin, session: new session_js_1.Session(this.origin.transport) });
    }
    failingFast(usual) {
        const { timeout = usual, consistency } = this.origin.defaults;
        return clientWith({ ...this.origin, defaults: { timeout, consistency }, failsFast: true });
    }
    json(name, options = {}) {
        (0, options_js_1.checkOptions)(`the bucket ${name}`, options, [...BUCKET_OPTIONS, "encode", "decode"]);
        const { encode, decode, ...common } = options;
        return this.open(name, codecs.json({ encode, decode }), common);
    }
    text(name, options = {}) {
        return this.open(name, codecs.text, options);
    }
    bytes(name, options = {}) {
        return this.open(name, codecs.bytes, options);
    }
    request(method, path, options = {}) {
        return (0, raw_js_1.request)(this.origin, method, path, options);
    }
    open(name, codec, options) {
        (0, keys_js_1.checkBucket)(name);
        (0, options_js_1.checkOptions)(`the bucket ${name}`, options, BUCKET_OPTIONS);
        const { merge, ttl, default: missing } = options;
        const kind = { bucket: name, codec, merge, missing: copiesOf(missing, codec) };
        const defaults = {
            timeout: options.timeout ?? this.origin.defaults.timeout,
            consistency: options.consistency ?? this.origin.defaults.consistency,
            ttl,
        };
        if (defaults.timeout !== undefined)
            (0, options_js_1.milliseconds)("timeout", defaults.timeout);
        return new bucket_js_1.Bucket({ ...this.origin, kind, defaults });
    }
}
exports.Client = Client;
function clientWith(origin) {
    return Object.assign(Object.create(Client.prototype), { origin });
}
function copiesOf(value, codec) {
    if (value === undefined)
        return () => undefined;
    try {
        const bytes = codecs.bytesOf(codec.encode(value));
        const copy = () => codec.decode(bytes.slice());
        copy();
        return copy;
    }
    catch (cause) {
        throw new TypeError(`the default is invalid: ${codecs.messageOf(cause)}`, { cause });
    }
}
