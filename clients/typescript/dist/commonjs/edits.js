"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.encodeEdit = encodeEdit;
exports.countersIn = countersIn;
exports.sendEdit = sendEdit;
const answer_js_1 = require("./core/answer.js");
const errors_js_1 = require("./errors.js");
const keys_js_1 = require("./keys.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
const codec_js_1 = require("./values/codec.js");
const json_js_1 = require("./values/json.js");
const writing_js_1 = require("./writing.js");
const CHANGES = ["increment", "add", "remove", "set", "delete"];
const CONDITIONS = ["expect", "at_least", "at_most"];
const OPERATIONS = [...CHANGES, ...CONDITIONS];
function encodeEdit(edit) {
    if (!isObject(edit)) {
        throw new TypeError(`an edit is an object such as { increment: { "/n": 1 } }, not ${edit}`);
    }
    const unknown = Object.keys(edit).find((name) => !OPERATIONS.includes(name));
    if (unknown !== undefined) {
        throw new TypeError(`an edit has no operation ${unknown}; it takes ${OPERATIONS.join(", ")}`);
    }
    const amounts = Object.entries(edit.increment ?? {});
    for (const [path, amount] of amounts) {
        if (!Number.isSafeInteger(amount)) {
            throw new TypeError(`the increment of ${path} must be a safe integer, not ${String(amount)}`);
        }
    }
    checkConditions(edit);
    const hasEntries = (name) => Object.values(edit[name] ?? {}).some((it) => it !== undefined);
    return {
        json: (0, json_js_1.writeJson)(edit),
        incremented: amounts.map(([path]) => path),
        hasExpect: Boolean(edit.expect),
        isCheck: CONDITIONS.some(hasEntries) && !CHANGES.some(hasEntries),
    };
}
function checkConditions(edit) {
    for (const name of CONDITIONS) {
        if (name in edit && edit[name] === undefined) {
            throw new TypeError(`${name} is undefined; leave it out for an edit without this condition`);
        }
        for (const [path, operand] of Object.entries(edit[name] ?? {})) {
            if (operand !== undefined)
                continue;
            const remedy = name === "expect" ? "use null for a missing field" : "use a number";
            throw new TypeError(`${name} has undefined for ${path}: ${remedy}`);
        }
    }
}
function countersIn(response, { incremented }, key) {
    const counters = response?.counters;
    if (!isObject(counters) || !incremented.every((path) => path in counters))
        return undefined;
    for (const [path, number] of Object.entries(counters)) {
        if (typeof number === "bigint") {
            Object.defineProperty(counters, path, { get: () => refuseCounter(key, path, number) });
        }
        else if (!Number.isSafeInteger(number)) {
            return undefined;
        }
    }
    return counters;
}
function refuseCounter(key, path, number) {
    const message = `the edit of ${key} was applied, so don't repeat it. But ${path} is now ${number}, which JavaScript would round`;
    throw new errors_js_1.InvalidValue(message, key, (0, codec_js_1.bytesOf)(String(number)), { maybeApplied: true });
}
async function sendEdit(scope, task, what) {
    const { transport, kind, defaults } = scope;
    const { key, options } = what;
    const edit = encodeEdit(what.edit);
    const condition = (0, writing_js_1.conditionOf)(key, options);
    const bounded = Object.keys({ ...what.edit.at_least, ...what.edit.at_most });
    const path = (0, keys_js_1.keyPath)(kind.bucket, key);
    const id = transport.world.id();
    let name;
    const sender = () => {
        name ??= transport.freeSenders.pop() ?? transport.world.id();
        return name;
    };
    const release = () => {
        if (name !== undefined && task.tries === 1)
            transport.freeSenders.push(name);
    };
    const request = {
        method: "POST",
        path,
        parameters: {
            consistency: options.consistency ?? defaults.consistency,
            ttl: options.ttl ?? (edit.isCheck ? undefined : defaults.ttl),
            timeout: true,
        },
        headers: {
            "Content-Type": "application/json",
            "Idempotency-Key": id,
            ...condition,
        },
        body: edit.json,
        id,
        work: "write",
        sender,
        conflictText: (0, writing_js_1.conflictTextOf)(condition, bounded),
    };
    const answer = await (0, scope_js_1.send)(scope, key, request, task).catch((error) => {
        if ((error instanceof errors_js_1.Conflict || error instanceof errors_js_1.Refused) && !error.maybeApplied)
            release();
        throw error;
    });
    const response = responseOf(answer);
    const counters = countersIn(response, edit, (0, keys_js_1.keyText)(key));
    if (!response || counters === undefined) {
        const failure = { status: answer.status, requestId: id, maybeApplied: true };
        throw new errors_js_1.Refused(`${task.label}: ${(0, answer_js_1.describeForeign)(answer)}`, failure);
    }
    release();
    transport.logHint(response);
    return counters;
}
function responseOf(answer) {
    try {
        return answer.status === 200 ? (0, seen_js_1.parseJson)(answer, json_js_1.keepIntegers) : undefined;
    }
    catch {
        return undefined;
    }
}
function isObject(value) {
    return typeof value === "object" && value !== null && !Array.isArray(value);
}
