"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.encode = encode;
exports.begin = begin;
exports.beginWithAllNodes = beginWithAllNodes;
exports.send = send;
exports.sendBatch = sendBatch;
const batches_js_1 = require("./batches.js");
const task_js_1 = require("./core/task.js");
const keys_js_1 = require("./keys.js");
const options_js_1 = require("./options.js");
const codec_js_1 = require("./values/codec.js");
const DEFAULT_TIMEOUT = "5s";
const AGREEMENT_TIMEOUT = "30s";
function encode(kind, key, value) {
    try {
        return kind.codec.encode(value);
    }
    catch (error) {
        throw new TypeError(`${(0, keys_js_1.nameOf)(kind.bucket, key)} can't be stored: ${(0, codec_js_1.messageOf)(error)}`, {
            cause: error,
        });
    }
}
function begin(origin, call, label, options) {
    (0, options_js_1.checkOptions)(call, options, options_js_1.TAKEN[call]);
    const timeout = options.timeout ?? origin.defaults.timeout ?? DEFAULT_TIMEOUT;
    const now = origin.transport.world.now();
    const task = new task_js_1.Task(label, (0, options_js_1.milliseconds)("timeout", timeout), now, options.signal);
    task.failsFast = origin.failsFast === true;
    return task;
}
function beginWithAllNodes({ transport, defaults }, call, label, options) {
    const { timeout = AGREEMENT_TIMEOUT } = defaults;
    const isShort = (0, options_js_1.milliseconds)("timeout", timeout) < (0, options_js_1.milliseconds)("timeout", AGREEMENT_TIMEOUT);
    const origin = {
        transport,
        defaults: { timeout: isShort ? AGREEMENT_TIMEOUT : timeout },
    };
    return begin(origin, call, label, options);
}
function send({ transport, session, kind }, key, request, task) {
    return session ? session.send(kind.bucket, key, request, task) : transport.send(request, task);
}
function sendBatch({ transport, session }, batch, request, task) {
    if (session)
        return session.sendBatch(batch, request, task);
    return transport.send({ ...request, body: (0, batches_js_1.bodyOf)(batch) }, task);
}
