"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.drop = drop;
const errors_js_1 = require("./errors.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
const POLL_MS = 1_000;
async function drop(scope, options) {
    const { kind, transport } = scope;
    const task = (0, scope_js_1.beginWithAllNodes)(scope, "drop", `drop ${kind.bucket}`, options);
    const id = transport.world.id();
    const path = `/v1/buckets/${kind.bucket}/drop`;
    const answer = await transport.send({ method: "POST", path, parameters: {}, id, isOnce: true }, task);
    const { dropping } = (0, seen_js_1.parseJson)(answer);
    if (!dropping)
        return;
    while (task.hasTimeAfter(POLL_MS, transport.world.now())) {
        await transport.pause(POLL_MS, task);
        if ((await finishedDrops(transport, task)) >= dropping.number)
            return;
    }
    const message = `${task.label} has begun, and goes on: see starling cluster status`;
    throw new errors_js_1.MaybeWritten(message, { requestId: id, maybeApplied: true });
}
async function finishedDrops(transport, task) {
    const request = { method: "GET", path: "/v1/cluster", parameters: { local: "true" } };
    try {
        const answer = await transport.send(request, task);
        return (0, seen_js_1.parseJson)(answer).finished_drops ?? 0;
    }
    catch (error) {
        if (error instanceof errors_js_1.StarlingError)
            return 0;
        throw error;
    }
}
