// The client, and its options.

import { parseNodes } from "./addresses.js";
import { Bucket } from "./bucket.js";
import type { Log } from "./core/nodes.js";
import { checkBucket } from "./keys.js";
import { checkOptions, type Defaults, type Duration, milliseconds, type Ttl } from "./options.js";
import { type RequestOptions, request } from "./raw.js";
import type { Origin } from "./scope.js";
import { Session } from "./session.js";
import { Transport } from "./transport.js";
import * as codecs from "./values/codec.js";
import { type Fetch, realWorld, type World } from "./world.js";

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
export interface JsonOptions<T> extends BucketOptions<T>, codecs.JsonHooks<T> {}

/** For buckets whose missing keys read as a value. */
export interface WithDefault<T> {
  /** The value of a missing key. Each read gets a new copy. */
  readonly default: T;
}

const CLIENT_OPTIONS = ["timeout", "consistency", "token", "fetch", "log"];
const BUCKET_OPTIONS = ["timeout", "consistency", "default", "merge", "ttl"];

/** The client of a cluster. Use one for the whole program. It needs no closing. */
export class Client {
  private readonly origin: Origin;

  /** Takes the URLs of nodes, in a list or with commas between them. Connects with the first call. */
  constructor(nodes: string | readonly string[], options?: ClientOptions);
  /** @internal */
  constructor(nodes: string | readonly string[], options?: ClientOptions, world?: World);
  constructor(
    nodes: string | readonly string[],
    options: ClientOptions = {},
    world: World = realWorld(options.fetch),
  ) {
    checkOptions("Client", options, CLIENT_OPTIONS);
    const { timeout, consistency } = options;
    if (timeout !== undefined) milliseconds("timeout", timeout);
    // Files end with a line break, and without an encoding `readFileSync` returns a Buffer.
    const token = options.token?.toString().trim();
    if (token !== undefined && !/^[!-~]+$/.test(token)) {
      throw new TypeError(
        "the token is empty, or has a space or another character that is not valid",
      );
    }
    const headers: Record<string, string> = token ? { Authorization: `Bearer ${token}` } : {};
    const log = options.log ?? { warn: (message) => console.warn(message) };
    const urls = parseNodes(nodes, { hasToken: token !== undefined });
    const transport = new Transport(urls, headers, log, world);
    this.origin = { transport, defaults: { timeout, consistency } };
  }

  /** @internal */
  get log(): Log {
    return this.origin.transport.log;
  }

  /**
   * Begins a session: a client that reads its own writes, and never an older value than before. That holds for each key, at
   * any consistency level. The session shares this client's connections.
   */
  session(): Client {
    return clientWith({ ...this.origin, session: new Session(this.origin.transport) });
  }

  /** @internal For a cache that counts failures as misses. The client's own timeout overrides `usual`. */
  failingFast(usual?: Duration): Client {
    const { timeout = usual, consistency } = this.origin.defaults;
    return clientWith({ ...this.origin, defaults: { timeout, consistency }, failsFast: true });
  }

  /** Opens a bucket of JSON values. */
  json<T>(name: string, options: JsonOptions<T> & WithDefault<T>): Bucket<T>;
  json<T>(name: string, options?: JsonOptions<T>): Bucket<T, T | undefined>;
  json<T>(
    name: string,
    options: JsonOptions<T> & Partial<WithDefault<T>> = {},
  ): Bucket<T, T | undefined> {
    checkOptions(`the bucket ${name}`, options, [...BUCKET_OPTIONS, "encode", "decode"]);
    const { encode, decode, ...common } = options;
    return this.open(name, codecs.json({ encode, decode }), common);
  }

  /** Opens a bucket of texts. */
  text(name: string, options: BucketOptions<string> & WithDefault<string>): Bucket<string>;
  text(name: string, options?: BucketOptions<string>): Bucket<string, string | undefined>;
  text(
    name: string,
    options: BucketOptions<string> & Partial<WithDefault<string>> = {},
  ): Bucket<string, string | undefined> {
    return this.open(name, codecs.text, options);
  }

  /** Opens a bucket of bytes. */
  bytes(
    name: string,
    options: BucketOptions<Uint8Array> & WithDefault<Uint8Array>,
  ): Bucket<Uint8Array>;
  bytes(
    name: string,
    options?: BucketOptions<Uint8Array>,
  ): Bucket<Uint8Array, Uint8Array | undefined>;
  bytes(
    name: string,
    options: BucketOptions<Uint8Array> & Partial<WithDefault<Uint8Array>> = {},
  ): Bucket<Uint8Array, Uint8Array | undefined> {
    return this.open(name, codecs.bytes, options);
  }

  /** Sends a request to the rest of the API, such as `GET /v1/cluster`. Throws the errors of other calls. */
  request(method: string, path: string, options: RequestOptions = {}): Promise<Response> {
    return request(this.origin, method, path, options);
  }

  private open<T>(
    name: string,
    codec: codecs.Codec<T>,
    options: BucketOptions<T> & Partial<WithDefault<T>>,
  ): Bucket<T, T | undefined> {
    checkBucket(name);
    checkOptions(`the bucket ${name}`, options, BUCKET_OPTIONS);
    const { merge, ttl, default: missing } = options;
    const kind = { bucket: name, codec, merge, missing: copiesOf(missing, codec) };
    const defaults = {
      timeout: options.timeout ?? this.origin.defaults.timeout,
      consistency: options.consistency ?? this.origin.defaults.consistency,
      ttl,
    };
    if (defaults.timeout !== undefined) milliseconds("timeout", defaults.timeout);
    return new Bucket<T, T | undefined>({ ...this.origin, kind, defaults });
  }
}

/** The constructor would make another transport. */
function clientWith(origin: Origin): Client {
  return Object.assign(Object.create(Client.prototype), { origin });
}

/** Returns a function that copies a bucket's default, because callers may modify it. */
function copiesOf<T>(value: T | undefined, codec: codecs.Codec<T>): () => T | undefined {
  if (value === undefined) return () => undefined;
  try {
    const bytes = codecs.bytesOf(codec.encode(value));
    const copy = () => codec.decode(bytes.slice());
    // Reject an invalid default now, not at the first missing key.
    copy();
    return copy;
  } catch (cause) {
    throw new TypeError(`the default is invalid: ${codecs.messageOf(cause)}`, { cause });
  }
}
