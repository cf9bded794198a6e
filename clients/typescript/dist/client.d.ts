import { Bucket } from "./bucket.js";
import type { Log } from "./core/nodes.js";
import { type Defaults, type Ttl } from "./options.js";
import { type RequestOptions } from "./raw.js";
import { type Fetch } from "./world.js";
/** What a client is told once. */
export interface ClientOptions extends Defaults {
    /** Proves to the cluster who asks. */
    readonly token?: string | undefined;
    /** In place of the global `fetch`: for proxies, and for certificates of your own. */
    readonly fetch?: Fetch | undefined;
    /** Hears of nodes that are left alone or are back, and of repeated requests. Else `console` hears the warnings. */
    readonly log?: Log | undefined;
}
/** What a bucket is told once. */
export interface BucketOptions<T> extends Defaults {
    /** Makes one value of two that were written at the same time. It has to give the same in any order. */
    readonly merge?: ((a: T, b: T) => T) | undefined;
    /** How long values live. */
    readonly ttl?: Ttl | undefined;
}
/** For buckets whose missing keys read as a value. */
export interface WithDefault<T> {
    /** What a missing key reads as: a new copy each time. */
    readonly default: T;
}
/** Knows the nodes of a cluster. One for the whole program is best; it needs no closing. */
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
    json<T>(name: string, options: BucketOptions<T> & WithDefault<T>): Bucket<T>;
    json<T>(name: string, options?: BucketOptions<T>): Bucket<T, T | undefined>;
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
