"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.changes = changes;
exports.wait = wait;
const answer_js_1 = require("./core/answer.js");
const entry_js_1 = require("./entry.js");
const errors_js_1 = require("./errors.js");
const keys_js_1 = require("./keys.js");
const options_js_1 = require("./options.js");
const packing_js_1 = require("./packing.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
const POLL_MS = 15_000;
const LEAST_MS = 2;
const PAUSE_MS = 250;
const MAX_URL_POSITION_CHARS = 2_000;
async function* changes(scope, prefix, options) {
    const { kind, transport } = scope;
    const beginning = (0, keys_js_1.toBytes)(prefix);
    let since = options.since || "now";
    let waitMs = 0;
    for (;;) {
        const task = (0, scope_js_1.begin)(scope, "changes", `changes of ${kind.bucket}`, options);
        task.extend(waitMs);
        const request = {
            path: `/v1/changes/${kind.bucket}`,
            parameters: {
                prefix: beginning.length > 0 ? beginning : undefined,
                values: "true",
                timeout: true,
            },
            waitsUntil: transport.world.now() + waitMs,
        };
        let page;
        try {
            page = (0, seen_js_1.parseJson)(await sendWithPosition(transport, request, since, task));
        }
        catch (error) {
            if (!(error instanceof errors_js_1.Unavailable))
                throw error;
            transport.log.warn?.(`starling: the changes are requested again: ${error.message}`);
            await transport.pause(PAUSE_MS, task);
            continue;
        }
        const { next, reset, caught_up: caughtUp } = page;
        const changed = await (0, packing_js_1.allUnpacked)(page.changes.map((change) => (0, seen_js_1.fromListed)(change)));
        const entries = changed.map((seen) => (0, entry_js_1.read)(kind, seen));
        if (entries.length === 0 && !caughtUp && next === since)
            await transport.pause(PAUSE_MS, task);
        since = next;
        waitMs = caughtUp ? POLL_MS : 0;
        yield { entries, next, reset, caughtUp, [Symbol.iterator]: () => entries[Symbol.iterator]() };
    }
}
function sendWithPosition(transport, request, since, task) {
    if (since.length > MAX_URL_POSITION_CHARS) {
        const headers = { "Content-Type": "text/plain" };
        return transport.send({ ...request, method: "POST", headers, body: since }, task);
    }
    const parameters = { ...request.parameters, since };
    return transport.send({ ...request, method: "GET", parameters }, task);
}
async function wait(scope, entry, time, options) {
    if (typeof entry?.key !== "string") {
        throw new TypeError(`wait takes an entry that was read or written, not ${entry}: use get(key) first`);
    }
    const { kind, defaults, transport } = scope;
    const { world } = transport;
    const end = world.now() + (0, options_js_1.milliseconds)("the time to wait", time);
    const { key, exists, etag } = entry;
    const hasChanged = exists && etag === undefined;
    for (;;) {
        const task = (0, scope_js_1.begin)(scope, "wait", `wait for ${(0, keys_js_1.nameOf)(kind.bucket, key)}`, options);
        const waitMs = hasChanged ? 0 : Math.max(0, Math.min(end - world.now(), POLL_MS));
        task.extend(waitMs);
        const request = {
            method: "GET",
            path: (0, keys_js_1.keyPath)(kind.bucket, key),
            parameters: {
                consistency: (0, options_js_1.readLevel)(options.consistency ?? defaults.consistency),
                timeout: true,
            },
            headers: exists && etag ? { "If-None-Match": etag } : {},
            waitsUntil: world.now() + waitMs,
        };
        const answer = await (0, scope_js_1.send)(scope, key, request, task);
        if (answer.status !== 304 && (exists || !(0, answer_js_1.isMissing)(answer))) {
            const changed = (0, entry_js_1.read)(kind, await (0, packing_js_1.unpacked)((0, seen_js_1.fromAnswer)(key, answer)));
            void changed.value;
            return changed;
        }
        if (end - world.now() < LEAST_MS)
            return entry;
        if (world.now() < request.waitsUntil - PAUSE_MS)
            await transport.pause(PAUSE_MS, task);
    }
}
