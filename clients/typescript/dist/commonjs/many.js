"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.run = run;
exports.check = check;
const batches_js_1 = require("./batches.js");
const answer_js_1 = require("./core/answer.js");
const errors_js_1 = require("./errors.js");
const options_js_1 = require("./options.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
const FIRST_PAUSE_MS = 50;
const LONGEST_PAUSE_MS = 1_000;
const NAMED_KEYS = 10;
const OF_ONE_REQUEST = new Set([400, 413]);
async function run(origin, many) {
    const all = [];
    let givenUp;
    for await (const operations of (0, batches_js_1.inRequests)(many.operations, origin.session !== undefined)) {
        const chunk = operations.map((operation) => ({ operation, isInDoubt: false }));
        if (givenUp)
            for (const progress of chunk)
                progress.error = givenUp;
        else
            givenUp = await runChunk(origin, many, chunk);
        all.push(...(many.call === "getMany" ? chunk : chunk.filter(({ error }) => error)));
    }
    return all;
}
async function runChunk(origin, many, chunk) {
    let left = chunk;
    while (left.length > 0) {
        const label = `${many.call} with ${left.length} keys of ${many.bucket}`;
        const task = (0, scope_js_1.begin)(origin, many.call, label, many.options);
        try {
            left = await advance(origin, many, left, task);
        }
        catch (error) {
            if (!(error instanceof errors_js_1.StarlingError) || many.options.signal?.aborted)
                throw error;
            for (const progress of left)
                progress.error = errorOf(progress, error, task);
            return left.length === chunk.length ? notTried(error) : undefined;
        }
    }
    return undefined;
}
function notTried(error) {
    if (!(error instanceof errors_js_1.Refused))
        return new errors_js_1.Unavailable(`not tried, because: ${error.message}`);
    return OF_ONE_REQUEST.has(error.status ?? 0) ? undefined : error;
}
async function advance(origin, many, sent, task) {
    const { transport } = origin;
    const request = {
        method: "POST",
        path: "/v1/batch",
        parameters: { ...levelOf(origin, many), timeout: true },
        headers: { "Content-Type": "application/json" },
        ...(many.call === "getMany"
            ? { work: "getMany" }
            : { work: "writeMany", id: transport.world.id() }),
    };
    const batch = { bucket: many.bucket, operations: sent.map(({ operation }) => operation) };
    for (let round = 0;; round += 1) {
        const answer = await (0, scope_js_1.sendBatch)(origin, batch, request, task);
        let results;
        try {
            ({ results } = (0, seen_js_1.parseJson)(answer));
        }
        catch (error) {
            task.isInDoubt ||= many.call !== "getMany";
            throw error;
        }
        if (results.length !== sent.length) {
            const message = `${task.label}: ${results.length} results for ${sent.length} operations`;
            throw new errors_js_1.Refused(message, { maybeApplied: many.call !== "getMany" });
        }
        const left = sent.filter((progress, index) => !settle(progress, results[index], task));
        if (left.length < sent.length)
            return left;
        const isLimited = left.every(({ result }) => result?.code === "rate-limited");
        if (isLimited && (round + 1) % transport.urls.length !== 0)
            continue;
        const waits = left.flatMap(({ result }) => result?.retry_after ?? []);
        const ownMs = Math.min(FIRST_PAUSE_MS * 2 ** round, LONGEST_PAUSE_MS);
        const pauseMs = (waits.length > 0 ? Math.min(...waits) * 1_000 : 0) + ownMs * transport.world.random();
        if (task.failsFast || !task.hasTimeAfter(pauseMs, transport.world.now())) {
            throw task.outOfTime(String(left[0]?.result?.detail), {});
        }
        await transport.pause(pauseMs, task);
    }
}
function settle(progress, result, task) {
    if (!result)
        return false;
    progress.result = result;
    progress.isInDoubt ||= task.isInDoubt || result.maybe_applied === true;
    const { status, code, detail } = result;
    if ((0, answer_js_1.isForNow)(status))
        return false;
    if (status >= 400 && code !== "not-found") {
        const message = `${progress.operation.key}: ${status} ${code}: ${detail}`;
        const failure = { status, code, maybeApplied: progress.isInDoubt };
        progress.error =
            code === answer_js_1.NOT_UNIQUE
                ? new errors_js_1.NotUnique(message, result.index ?? "", failure)
                : new errors_js_1.Refused(message, failure);
    }
    return true;
}
function errorOf(progress, end, task) {
    const { result, operation } = progress;
    const detail = result?.detail ?? end.message;
    const maybeApplied = progress.isInDoubt || task.isInDoubt;
    const { requestId } = end;
    const failure = {
        status: result?.status,
        code: result?.code ?? end.code,
        requestId,
        maybeApplied,
    };
    if (maybeApplied)
        return new errors_js_1.MaybeWritten(`${operation.key} may have been written: ${detail}`, failure);
    return end instanceof errors_js_1.Refused ? end : new errors_js_1.Unavailable(`${operation.key}: ${detail}`, failure);
}
function levelOf({ defaults }, { call, options }) {
    if (call === "getMany")
        return (0, options_js_1.freshness)(options, defaults);
    return { consistency: options.consistency ?? defaults.consistency };
}
function check(all, done = []) {
    const errors = new Map();
    for (const { operation, error } of all) {
        const earlier = errors.get(operation.key);
        const isInDoubt = earlier instanceof errors_js_1.StarlingError && earlier.maybeApplied;
        if (error && !isInDoubt)
            errors.set(operation.key, error);
    }
    if (errors.size === 0)
        return;
    const names = [...errors.keys()].slice(0, NAMED_KEYS).map((key) => JSON.stringify(key));
    const more = errors.size > NAMED_KEYS ? ` and ${errors.size - NAMED_KEYS} more` : "";
    const [first] = errors.values();
    const message = `${errors.size} keys have failed, all others are done: ${names.join(", ")}${more}. The first one: ${first?.message}`;
    throw new errors_js_1.SomeFailed(message, errors, done);
}
