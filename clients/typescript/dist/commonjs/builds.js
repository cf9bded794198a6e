"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.readProperties = readProperties;
exports.hasIndex = hasIndex;
exports.indexInState = indexInState;
exports.untilBuilt = untilBuilt;
const answer_js_1 = require("./core/answer.js");
const errors_js_1 = require("./errors.js");
const seen_js_1 = require("./seen.js");
const INDEX_FAILED = "index-failed";
const POLL_MS = 1_000;
async function readProperties(scope, task) {
    const request = { method: "GET", path: `/v1/buckets/${scope.kind.bucket}`, parameters: {} };
    return (0, seen_js_1.parseJson)(await scope.transport.send(request, task));
}
function hasIndex(current, name, wanted) {
    const index = new Map(Object.entries(current.indexes ?? {})).get(name);
    if (!wanted || !index)
        return wanted === null && !index;
    const { fields = index.fields, unique = index.unique, prefix = index.prefix, ...unknown } = wanted;
    return (JSON.stringify(fields) === JSON.stringify(index.fields) &&
        (unique ?? false) === (index.unique ?? false) &&
        (prefix ?? "") === (index.prefix ?? "") &&
        Object.keys(unknown).length === 0);
}
function indexInState(patch, current, state) {
    const states = new Map(Object.entries(current.index_states ?? {}));
    const stateOf = (name, wanted) => (hasIndex(current, name, wanted) && states.get(name)) || "building";
    const named = Object.entries(patch.indexes ?? {});
    return named.find(([name, wanted]) => wanted && stateOf(name, wanted) === state)?.[0];
}
async function untilBuilt(scope, patch, first, task) {
    const { transport } = scope;
    task.isInDoubt = false;
    for (let current = first;;) {
        const failed = indexInState(patch, current, "failed");
        if (failed !== undefined)
            throw await failure(scope, failed, task);
        const building = indexInState(patch, current, "building");
        if (building === undefined)
            return current;
        if (!task.hasTimeAfter(POLL_MS, transport.world.now()))
            throw unfinished(building, task);
        await transport.pause(POLL_MS, task);
        try {
            current = await readProperties(scope, task);
        }
        catch (error) {
            throw error instanceof errors_js_1.Unavailable ? unfinished(building, task, error) : error;
        }
    }
}
async function failure(scope, index, task) {
    const path = `/v1/index/${scope.kind.bucket}/${index}`;
    try {
        await scope.transport.send({ method: "GET", path, parameters: { limit: "1" } }, task);
    }
    catch (error) {
        if (!(error instanceof errors_js_1.StarlingError) || error.code === INDEX_FAILED)
            return error;
    }
    const message = `${task.label}: index ${index} has failed, because two keys have the same values. Change one of them, and declare the index again`;
    return new errors_js_1.Refused(message, { status: 409, code: INDEX_FAILED });
}
function unfinished(index, task, cause) {
    const more = cause ? ` (${cause.message})` : "";
    const reason = `Index ${index} is being built${more}. Call configure again to wait longer`;
    return task.outOfTime(reason, { code: answer_js_1.INDEX_BUILDING, cause });
}
