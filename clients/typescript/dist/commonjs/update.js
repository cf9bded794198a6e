"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.update = update;
exports.afterLoss = afterLoss;
const attributes_js_1 = require("./attributes.js");
const entry_js_1 = require("./entry.js");
const errors_js_1 = require("./errors.js");
const keys_js_1 = require("./keys.js");
const reading_js_1 = require("./reading.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
const codec_js_1 = require("./values/codec.js");
const writing_js_1 = require("./writing.js");
const FIRST_PAUSE_MS = 5;
const LONGEST_PAUSE_MS = 200;
async function update(scope, task, what) {
    const { transport } = scope;
    const leave = await transport.turn((0, keys_js_1.nameOf)(scope.kind.bucket, (0, keys_js_1.keyText)(what.key)), task);
    try {
        return await attempt(scope, task, what);
    }
    finally {
        leave();
    }
}
async function attempt(scope, task, { key, change: run, options }) {
    const { world } = scope.transport;
    for (let lost = 0;; lost += 1) {
        const seen = await (0, reading_js_1.get)(scope, task, { key, options });
        const entry = (0, entry_js_1.read)(scope.kind, seen);
        if (entry.exists && entry.etag === undefined) {
            throw new errors_js_1.Refused(`${task.label}: the answer came without its ETag: does a proxy remove it?`);
        }
        const began = world.now();
        const change = await changeOf(scope, { seen, entry }, run);
        task.extend(world.now() - began);
        if (change === undefined)
            return entry;
        if (change !== "delete" && seen.rareEncoding && typeof change.encoded !== "string") {
            throw new TypeError(`${task.label}: the value is compressed (${seen.rareEncoding}), and the client can't tell whether the new bytes are too: write them with put or db.request`);
        }
        try {
            return await store(scope, task, { key, change, entry, options });
        }
        catch (error) {
            if (!(error instanceof errors_js_1.Conflict))
                throw error;
            await afterLoss(scope.transport, task, lost, error);
        }
    }
}
async function afterLoss(transport, task, lost, error) {
    const { world } = transport;
    const pauseMs = Math.min(FIRST_PAUSE_MS * 2 ** lost, LONGEST_PAUSE_MS) * world.random();
    if (!task.hasTimeAfter(pauseMs, world.now())) {
        throw task.outOfTime("Other writers were faster each time", error);
    }
    await transport.pause(pauseMs, task);
}
async function store(scope, task, what) {
    const { key, change, entry } = what;
    const condition = (0, writing_js_1.unchanged)(entry);
    if (change === "delete") {
        await (0, writing_js_1.write)(scope, task, { method: "DELETE", key, condition, options: what.options });
        return (0, entry_js_1.read)(scope.kind, (0, seen_js_1.nothing)(entry.key));
    }
    const ttl = what.options.ttl ?? scope.defaults.ttl ?? (entry.exists ? "keep" : undefined);
    const options = { ...what.options, ttl };
    const value = change.encoded;
    const attributes = (0, attributes_js_1.toStore)(entry, scope.kind.codec.contentType);
    const put = { method: "PUT", key, value, attributes, condition, options };
    return (0, writing_js_1.written)(key, change.value, attributes, await (0, writing_js_1.write)(scope, task, put));
}
async function changeOf({ kind }, { seen, entry }, run) {
    const encoded = (value) => value === undefined ? undefined : (0, scope_js_1.encode)(kind, entry.key, value);
    const before = encoded(entry.value);
    let isDeleted = false;
    const deletion = () => {
        isDeleted = true;
    };
    const draft = { ...entry, delete: deletion };
    const returned = await run(draft);
    if (isDeleted)
        return entry.exists ? "delete" : undefined;
    const after = encoded(draft.value);
    const name = (0, keys_js_1.nameOf)(kind.bucket, entry.key);
    const misunderstood = () => new TypeError(`the function for ${name} returned something that is not in its value, and changed nothing: assign to entry.value, and return nothing`);
    if (after === undefined) {
        if (before === undefined && returned !== undefined)
            throw misunderstood();
        if (before === undefined)
            return undefined;
        throw new TypeError(`update left ${name} without a value; entry.delete() deletes it`);
    }
    const isChanged = before === undefined || !(0, codec_js_1.isSame)(before, after);
    if (!isChanged && returned !== undefined && !isWithin(draft.value, returned)) {
        throw misunderstood();
    }
    if (!isChanged && seen.versions < 2)
        return undefined;
    return { value: draft.value, encoded: after };
}
function isWithin(value, sought) {
    if (value === sought)
        return true;
    if (typeof value !== "object" || value === null)
        return false;
    if (value instanceof Uint8Array)
        return value.includes(sought);
    return Object.values(value).some((part) => isWithin(part, sought));
}
