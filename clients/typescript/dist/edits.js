// Edits: changes of parts of a JSON object, which need no read.
import { describeForeign } from "./core/answer.js";
import { Conflict, InvalidValue, Refused } from "./errors.js";
import { keyPath, keyText } from "./keys.js";
import { send } from "./scope.js";
import { parseJson } from "./seen.js";
import { bytesOf } from "./values/codec.js";
import { keepIntegers, writeJson } from "./values/json.js";
import { conditionOf, conflictTextOf } from "./writing.js";
const CHANGES = ["increment", "add", "remove", "set", "delete"];
const CONDITIONS = ["expect", "at_least", "at_most"];
const OPERATIONS = [...CHANGES, ...CONDITIONS];
/** Encodes an edit. Throws a `TypeError` for a wrong one. */
export function encodeEdit(edit) {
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
        json: writeJson(edit),
        incremented: amounts.map(([path]) => path),
        hasExpect: Boolean(edit.expect),
        isCheck: CONDITIONS.some(hasEntries) && !CHANGES.some(hasEntries),
    };
}
/** Rejects `undefined` in a condition. JSON would leave it out, and the edit would be applied without it. */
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
/** Reads the counters of a response. Returns `undefined` if the response can't come from a node. */
export function countersIn(response, { incremented }, key) {
    const counters = response?.counters;
    if (!isObject(counters) || !incremented.every((path) => path in counters))
        return undefined;
    for (const [path, number] of Object.entries(counters)) {
        if (typeof number === "bigint") {
            // The edit has succeeded, so only a program that uses this number gets an error.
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
    throw new InvalidValue(message, key, bytesOf(String(number)), { maybeApplied: true });
}
/**
 * Sends an edit, and releases its sender's name only if the first try has settled it. Otherwise a try may still be under
 * way, and the nodes need the receipt to count it once.
 */
export async function sendEdit(scope, task, what) {
    const { transport, kind, defaults } = scope;
    const { key, options } = what;
    const edit = encodeEdit(what.edit);
    const condition = conditionOf(key, options);
    const bounded = Object.keys({ ...what.edit.at_least, ...what.edit.at_most });
    const path = keyPath(kind.bucket, key);
    const id = transport.world.id();
    let name;
    // An edit that waits for its first connection has no name yet, so a burst needs few names.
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
        conflictText: conflictTextOf(condition, bounded),
    };
    const answer = await send(scope, key, request, task).catch((error) => {
        if ((error instanceof Conflict || error instanceof Refused) && !error.maybeApplied)
            release();
        throw error;
    });
    const response = responseOf(answer);
    const counters = countersIn(response, edit, keyText(key));
    if (!response || counters === undefined) {
        const failure = { status: answer.status, requestId: id, maybeApplied: true };
        throw new Refused(`${task.label}: ${describeForeign(answer)}`, failure);
    }
    release();
    transport.logHint(response);
    return counters;
}
function responseOf(answer) {
    try {
        return answer.status === 200 ? parseJson(answer, keepIntegers) : undefined;
    }
    catch {
        return undefined;
    }
}
function isObject(value) {
    return typeof value === "object" && value !== null && !Array.isArray(value);
}
