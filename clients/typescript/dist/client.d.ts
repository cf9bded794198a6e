import { Bucket } from "./bucket.js";
import type { Log } from "./core/nodes.js";
import { type Defaults, type Ttl } from "./options.js";
import { type RequestOptions } from "./raw.js";
import * as codecs from "./values/codec.js";
import { type Fetch } from "./world.js";
/** The options of a client. */
export interface ClientOptions extends Defaults {
    /** The access token. */
    readonly token?: string | undefined;
    /** Sends the requests: for proxies, and for certificates of your own. */
    readonly fetch?: Fetch | undefined;
    /** Logs paused nodes, recovered nodes, retries and hints. By default, warnings go to `console`. */
    readonly log?: Log | undefined;
}
/** The options of a bucket. */
export interface BucketOptions<T> extends Defaults {
    /** Merges two concurrently written values. The result must not depend on their order. */
    readonly merge?: ((a: T, b: T) => T) | undefined;
    /** How long values live. */
    readonly ttl?: Ttl | undefined;
}
/** The options of a bucket of JSON values. */
export interface JsonOptions<T> extends BucketOptions<T>, codecs.JsonHooks<T> {
}
/** For buckets whose missing keys read as a value. */
export interface WithDefault<T> {
    /** The value of a missing key. Each read gets a new copy. */
    readonly default: T;
}
/** The client of a cluster. Use one for the whole program. It needs no closing. */
export declare class Client {
    private readonly origin;
    /** Takes the URLs of nodes, in a list or with commas between them. Connects with the first call. */
    constructor(nodes: string | readonly string[], options?: ClientOptions);
    /**
     * Begins a session: a client that reads its own writes, and never an older value than before. That holds for each key, at
     * any consistency level. The session shares this client's connections.
     */
    session(): Client;
    /** Opens a bucket of JSON values. */
    json<T>(name: string, options: JsonOptions<T> & WithDefault<T>): Bucket<T>;
    json<T>(name: string, options?: JsonOptions<T>): Bucket<T, T | undefined>;
    /** Opens a bucket of texts. */
    text(name: string, options: BucketOptions<string> & WithDefault<string>): Bucket<string>;
    text(name: string, options?: BucketOptions<string>): Bucket<string, string | undefined>;
    /** Opens a bucket of bytes. */
    bytes(name: string, options: BucketOptions<Uint8Array> & WithDefault<Uint8Array>): Bucket<Uint8Array>;
    bytes(name: string, options?: BucketOptions<Uint8Array>): Bucket<Uint8Array, Uint8Array | undefined>;
    /** Sends a request to the rest of the API, such as `GET /v1/cluster`. Throws the errors of other calls. */
    request(method: string, path: string, options?: RequestOptions): Promise<Response>;
    private open;
}
