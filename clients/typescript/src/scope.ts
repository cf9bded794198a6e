// The shared state of a bucket's calls, and helpers that start and send them.

import { type Batch, bodyOf } from "./batches.js";
import type { Answer } from "./core/answer.js";
import { Task } from "./core/task.js";
import type { Kind } from "./entry.js";
import { type Key, nameOf } from "./keys.js";
import {
  type CallOptions,
  checkOptions,
  type Defaults,
  milliseconds,
  TAKEN,
  type Ttl,
} from "./options.js";
import type { Session } from "./session.js";
import type { Request, Transport } from "./transport.js";
import { type Encoded, messageOf } from "./values/codec.js";

const DEFAULT_TIMEOUT = "5s";
const AGREEMENT_TIMEOUT = "30s";

/** The transport, session and default options of calls. */
export interface Origin {
  readonly transport: Transport;
  readonly session?: Session | undefined;
  /** See `Task.failsFast`. */
  readonly failsFast?: boolean;
  /** The client's options, overridden by the bucket's. */
  readonly defaults: Defaults & { readonly ttl?: Ttl | undefined };
}

/** A bucket, as its calls see it. */
export interface Scope<T, V> extends Origin {
  readonly kind: Kind<T, V>;
}

/** Encodes a value. Throws a `TypeError` that names the key if the value would not round-trip. */
export function encode<T, V>(kind: Kind<T, V>, key: Key, value: T): Encoded {
  try {
    return kind.codec.encode(value);
  } catch (error) {
    throw new TypeError(`${nameOf(kind.bucket, key)} can't be stored: ${messageOf(error)}`, {
      cause: error,
    });
  }
}

/** Checks the options of a call, and begins its time. `what` completes the label, such as `GET carts/ada`. */
export function begin(
  origin: Origin,
  call: keyof typeof TAKEN,
  label: string,
  options: CallOptions,
): Task {
  checkOptions(call, options, TAKEN[call]);
  const timeout = options.timeout ?? origin.defaults.timeout ?? DEFAULT_TIMEOUT;
  const now = origin.transport.world.now();
  const task = new Task(label, milliseconds("timeout", timeout), now, options.signal);
  task.failsFast = origin.failsFast === true;
  return task;
}

/** As `begin`, with a longer default timeout: all nodes have to agree. */
export function beginWithAllNodes(
  { transport, defaults }: Origin,
  call: keyof typeof TAKEN,
  label: string,
  options: CallOptions,
): Task {
  const { timeout = AGREEMENT_TIMEOUT } = defaults;
  const isShort = milliseconds("timeout", timeout) < milliseconds("timeout", AGREEMENT_TIMEOUT);
  const origin = {
    transport,
    defaults: { timeout: isShort ? AGREEMENT_TIMEOUT : timeout },
  } as const;
  return begin(origin, call, label, options);
}

/** Sends a request for one key, in the session if there is one. */
export function send<T, V>(
  { transport, session, kind }: Scope<T, V>,
  key: Key,
  request: Request,
  task: Task,
): Promise<Answer> {
  return session ? session.send(kind.bucket, key, request, task) : transport.send(request, task);
}

/** Sends a request with the batch as its body, in the session if there is one. */
export function sendBatch(
  { transport, session }: Origin,
  batch: Batch,
  request: Request,
  task: Task,
): Promise<Answer> {
  if (session) return session.sendBatch(batch, request, task);
  return transport.send({ ...request, body: bodyOf(batch) }, task);
}
