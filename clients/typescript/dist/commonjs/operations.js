"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.puts = puts;
exports.gets = gets;
exports.deletes = deletes;
exports.found = found;
const batches_js_1 = require("./batches.js");
const entry_js_1 = require("./entry.js");
const errors_js_1 = require("./errors.js");
const keys_js_1 = require("./keys.js");
const packing_js_1 = require("./packing.js");
const reading_js_1 = require("./reading.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
async function* puts({ kind, defaults, transport }, items, options) {
    const ttl = options.ttl ?? defaults.ttl;
    for await (const [key, value] of items) {
        const fields = [kind.codec.field((0, scope_js_1.encode)(kind, key, value)), idField(transport.world.id())];
        if (ttl !== undefined)
            fields.push(`"ttl":${JSON.stringify(ttl)}`);
        yield (0, batches_js_1.operation)("PUT", kind.bucket, key, fields);
    }
}
function checkKeys(keys) {
    if (typeof keys === "string" || keys instanceof Uint8Array) {
        throw new TypeError("many keys come in a list, and not as one key");
    }
}
async function* gets({ kind }, keys) {
    checkKeys(keys);
    for await (const key of keys)
        yield (0, batches_js_1.operation)("GET", kind.bucket, key);
}
async function* deletes({ kind, transport }, keys) {
    checkKeys(keys);
    for await (const key of keys) {
        yield (0, batches_js_1.operation)("DELETE", kind.bucket, key, [idField(transport.world.id())]);
    }
}
async function found(scope, all, options) {
    const seen = [];
    for (const progress of all) {
        const { operation, result, error } = progress;
        const { key } = operation;
        if (result?.status === 413)
            seen.push(...(await readAlone(scope, progress, options)));
        else if (error)
            continue;
        else if (result && result.status !== 404)
            seen.push((0, seen_js_1.fromListed)(result, key));
        else
            seen.push((0, seen_js_1.nothing)(key, result?.staleness));
    }
    return (await (0, packing_js_1.allUnpacked)(seen)).map((one) => (0, entry_js_1.read)(scope.kind, one));
}
async function readAlone(scope, progress, options) {
    const { key } = progress.operation;
    const task = (0, scope_js_1.begin)(scope, "get", `get ${(0, keys_js_1.nameOf)(scope.kind.bucket, key)}`, options);
    delete progress.error;
    try {
        return [await (0, reading_js_1.get)(scope, task, { key, options })];
    }
    catch (error) {
        if (!(error instanceof errors_js_1.StarlingError))
            throw error;
        progress.error = error;
        return [];
    }
}
function idField(id) {
    return `"idempotency_key":"${id}"`;
}
