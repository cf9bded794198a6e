"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.write = write;
exports.written = written;
exports.unchanged = unchanged;
exports.needsValue = needsValue;
exports.conflictTextOf = conflictTextOf;
exports.conditionOf = conditionOf;
const attributes_js_1 = require("./attributes.js");
const answer_js_1 = require("./core/answer.js");
const entry_js_1 = require("./entry.js");
const errors_js_1 = require("./errors.js");
const keys_js_1 = require("./keys.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
async function write(scope, task, what) {
    const { method, key, value, attributes, condition, options } = what;
    const id = scope.transport.world.id();
    const answer = await (0, scope_js_1.send)(scope, key, {
        method,
        path: (0, keys_js_1.keyPath)(scope.kind.bucket, key),
        parameters: {
            consistency: options.consistency ?? scope.defaults.consistency,
            ttl: method === "DELETE" ? undefined : (options.ttl ?? scope.defaults.ttl),
            timeout: true,
        },
        headers: {
            "Idempotency-Key": id,
            ...(attributes && (0, attributes_js_1.headersOf)(attributes)),
            ...condition,
        },
        body: value,
        id,
        work: "write",
        conflictText: conflictTextOf(condition),
    }, task);
    if (answer.status === 204 || (method === "PATCH" && (0, answer_js_1.isMissing)(answer)))
        return answer;
    const failure = { status: answer.status, requestId: id, maybeApplied: true };
    throw new errors_js_1.Refused(`${task.label}: ${(0, answer_js_1.describeForeign)(answer)}`, failure);
}
function written(key, value, attributes, answer) {
    const { version, expires, etag, revision } = (0, seen_js_1.fromAnswer)((0, keys_js_1.keyText)(key), answer);
    const details = {
        key: (0, keys_js_1.keyText)(key),
        siblings: [value],
        version,
        expires: expires === undefined ? undefined : new Date(expires),
        etag,
        ...attributes,
        ...(revision === undefined ? {} : { revision }),
    };
    return (0, entry_js_1.existing)(details, value);
}
function unchanged(entry) {
    if (!entry.exists)
        return { "If-None-Match": "*" };
    if (entry.etag !== undefined)
        return { "If-Match": entry.etag };
    throw new errors_js_1.Conflict(`${entry.key} has changed: the write of this entry met another write`);
}
function needsValue(condition) {
    return condition !== undefined && "If-Match" in condition && condition["If-Match"] === "*";
}
function conflictTextOf(condition, bounded = []) {
    if (!needsValue(condition))
        return undefined;
    return (answer) => {
        if ((0, answer_js_1.failedField)(answer) !== undefined)
            return undefined;
        return bounded.length > 0 && answer.headers.get("ETag")
            ? `${bounded.join(" or ")} would be outside at_least or at_most`
            : "the key has no value";
    };
}
function conditionOf(key, options) {
    if ("ifExists" in options && typeof options.ifExists !== "boolean") {
        throw new TypeError(`ifExists is true or false, not ${options.ifExists}`);
    }
    if (!("replaces" in options))
        return options.ifExists ? { "If-Match": "*" } : undefined;
    if (options.ifExists)
        throw new TypeError("use either replaces or ifExists, not both");
    const { replaces } = options;
    if (replaces === undefined) {
        throw new TypeError("replaces is undefined; leave it out to replace whatever is there");
    }
    if (replaces?.key !== (0, keys_js_1.keyText)(key)) {
        throw new TypeError(`replaces is an entry of the key ${(0, keys_js_1.keyText)(key)}, not of ${replaces?.key}; without it a write replaces whatever is there`);
    }
    return unchanged(replaces);
}
