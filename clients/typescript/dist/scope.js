// The shared state of a bucket's calls, and helpers that start and send them.
import { bodyOf } from "./batches.js";
import { Task } from "./core/task.js";
import { nameOf } from "./keys.js";
import { checkOptions, milliseconds, TAKEN, } from "./options.js";
import { messageOf } from "./values/codec.js";
const DEFAULT_TIMEOUT = "5s";
const AGREEMENT_TIMEOUT = "30s";
/** Encodes a value. Throws a `TypeError` that names the key if the value would not round-trip. */
export function encode(kind, key, value) {
    try {
        return kind.codec.encode(value);
    }
    catch (error) {
        throw new TypeError(`${nameOf(kind.bucket, key)} can't be stored: ${messageOf(error)}`, {
            cause: error,
        });
    }
}
/** Checks the options of a call, and begins its time. `what` completes the label, such as `GET carts/ada`. */
export function begin(origin, call, label, options) {
    checkOptions(call, options, TAKEN[call]);
    const timeout = options.timeout ?? origin.defaults.timeout ?? DEFAULT_TIMEOUT;
    const now = origin.transport.world.now();
    const task = new Task(label, milliseconds("timeout", timeout), now, options.signal);
    task.failsFast = origin.failsFast === true;
    return task;
}
/** As `begin`, with a longer default timeout: all nodes have to agree. */
export function beginWithAllNodes({ transport, defaults }, call, label, options) {
    const { timeout = AGREEMENT_TIMEOUT } = defaults;
    const isShort = milliseconds("timeout", timeout) < milliseconds("timeout", AGREEMENT_TIMEOUT);
    const origin = {
        transport,
        defaults: { timeout: isShort ? AGREEMENT_TIMEOUT : timeout },
    };
    return begin(origin, call, label, options);
}
/** Sends a request for one key, in the session if there is one. */
export function send({ transport, session, kind }, key, request, task) {
    return session ? session.send(kind.bucket, key, request, task) : transport.send(request, task);
}
/** Sends a request with the batch as its body, in the session if there is one. */
export function sendBatch({ transport, session }, batch, request, task) {
    if (session)
        return session.sendBatch(batch, request, task);
    return transport.send({ ...request, body: bodyOf(batch) }, task);
}
