// Writes of one key.
import { headersOf } from "./attributes.js";
import { describeForeign, failedField, isMissing } from "./core/answer.js";
import { existing } from "./entry.js";
import { Conflict, Refused } from "./errors.js";
import { keyPath, keyText } from "./keys.js";
import { send } from "./scope.js";
import { fromAnswer } from "./seen.js";
/** Writes a key. Retries use the same `Idempotency-Key`, so the write is applied once. */
export async function write(scope, task, what) {
    const { method, key, value, attributes, condition, options } = what;
    const id = scope.transport.world.id();
    const answer = await send(scope, key, {
        method,
        path: keyPath(scope.kind.bucket, key),
        parameters: {
            consistency: options.consistency ?? scope.defaults.consistency,
            ttl: method === "DELETE" ? undefined : (options.ttl ?? scope.defaults.ttl),
            timeout: true,
        },
        headers: {
            "Idempotency-Key": id,
            ...(attributes && headersOf(attributes)),
            ...condition,
        },
        body: value,
        id,
        work: "write",
        conflictText: conflictTextOf(condition),
    }, task);
    if (answer.status === 204 || (method === "PATCH" && isMissing(answer)))
        return answer;
    const failure = { status: answer.status, requestId: id, maybeApplied: true };
    throw new Refused(`${task.label}: ${describeForeign(answer)}`, failure);
}
/** The entry of a value that was just written. */
export function written(key, value, attributes, answer) {
    const { version, expires, etag, revision } = fromAnswer(keyText(key), answer);
    const details = {
        key: keyText(key),
        siblings: [value],
        version,
        expires: expires === undefined ? undefined : new Date(expires),
        etag,
        ...attributes,
        ...(revision === undefined ? {} : { revision }),
    };
    return existing(details, value);
}
/** The condition that nothing has changed since an entry was read or written. */
export function unchanged(entry) {
    if (!entry.exists)
        return { "If-None-Match": "*" };
    if (entry.etag !== undefined)
        return { "If-Match": entry.etag };
    throw new Conflict(`${entry.key} has changed: the write of this entry met another write`);
}
/** Whether a condition comes from `ifExists`. */
export function needsValue(condition) {
    return condition !== undefined && "If-Match" in condition && condition["If-Match"] === "*";
}
/** Explains a 412 under `ifExists`, because nodes don't name the condition. Only a key with a value has an ETag. */
export function conflictTextOf(condition, bounded = []) {
    if (!needsValue(condition))
        return undefined;
    return (answer) => {
        // The node's own text explains a failed field.
        if (failedField(answer) !== undefined)
            return undefined;
        return bounded.length > 0 && answer.headers.get("ETag")
            ? `${bounded.join(" or ")} would be outside at_least or at_most`
            : "the key has no value";
    };
}
/** Converts `replaces` or `ifExists` to a condition. */
export function conditionOf(key, options) {
    if ("ifExists" in options && typeof options.ifExists !== "boolean") {
        throw new TypeError(`ifExists is true or false, not ${options.ifExists}`);
    }
    if (!("replaces" in options))
        return options.ifExists ? { "If-Match": "*" } : undefined;
    if (options.ifExists)
        throw new TypeError("use either replaces or ifExists, not both");
    const { replaces } = options;
    // A variable that was never set must not make a write that replaces everything.
    if (replaces === undefined) {
        throw new TypeError("replaces is undefined; leave it out to replace whatever is there");
    }
    if (replaces?.key !== keyText(key)) {
        throw new TypeError(`replaces is an entry of the key ${keyText(key)}, not of ${replaces?.key}; without it a write replaces whatever is there`);
    }
    return unchanged(replaces);
}
