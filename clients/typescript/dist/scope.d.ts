import { type Batch } from "./batches.js";
import type { Answer } from "./core/answer.js";
import { Task } from "./core/task.js";
import type { Kind } from "./entry.js";
import { type Key } from "./keys.js";
import { type CallOptions, type Defaults, TAKEN, type Ttl } from "./options.js";
import type { Session } from "./session.js";
import type { Request, Transport } from "./transport.js";
import { type Encoded } from "./values/codec.js";
/** The transport, session and default options of calls. */
export interface Origin {
    readonly transport: Transport;
    readonly session?: Session | undefined;
    /** See `Task.failsFast`. */
    readonly failsFast?: boolean;
    /** The client's options, overridden by the bucket's. */
    readonly defaults: Defaults & {
        readonly ttl?: Ttl | undefined;
    };
}
/** A bucket, as its calls see it. */
export interface Scope<T, V> extends Origin {
    readonly kind: Kind<T, V>;
}
/** Encodes a value. Throws a `TypeError` that names the key if the value would not round-trip. */
export declare function encode<T, V>(kind: Kind<T, V>, key: Key, value: T): Encoded;
/** Checks the options of a call, and begins its time. `what` completes the label, such as `GET carts/ada`. */
export declare function begin(origin: Origin, call: keyof typeof TAKEN, label: string, options: CallOptions): Task;
/** As `begin`, with a longer default timeout: all nodes have to agree. */
export declare function beginWithAllNodes({ transport, defaults }: Origin, call: keyof typeof TAKEN, label: string, options: CallOptions): Task;
/** Sends a request for one key, in the session if there is one. */
export declare function send<T, V>({ transport, session, kind }: Scope<T, V>, key: Key, request: Request, task: Task): Promise<Answer>;
/** Sends a request with the batch as its body, in the session if there is one. */
export declare function sendBatch({ transport, session }: Origin, batch: Batch, request: Request, task: Task): Promise<Answer>;
