"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.operation = operation;
exports.inRequests = inRequests;
exports.withToken = withToken;
exports.bodyOf = bodyOf;
exports.resultsOf = resultsOf;
const keys_js_1 = require("./keys.js");
const seen_js_1 = require("./seen.js");
const MOST_OPERATIONS = 1_000;
const MOST_BYTES = 16 * 1024 * 1024;
const FRAME_BYTES = 17;
const NOT_ASCII = /[^ -~]/;
const utf8 = new TextEncoder();
function operation(method, bucket, key, fields = []) {
    (0, keys_js_1.checkKey)(key);
    const text = (0, keys_js_1.keyText)(key);
    const name = text.isWellFormed() ? `"key":${JSON.stringify(text)}` : `"key64":"${(0, keys_js_1.key64)(key)}"`;
    const all = [`"method":"${method}"`, `"bucket":"${bucket}"`, name, ...fields];
    return { key: text, json: `{${all.join(",")}}` };
}
async function* inRequests(operations, isInSession) {
    const mostBytes = isInSession ? MOST_BYTES / 2 : MOST_BYTES;
    let chunk = [];
    let keys = new Set();
    let bytes = FRAME_BYTES;
    for await (const next of operations) {
        const more = (NOT_ASCII.test(next.json) ? utf8.encode(next.json) : next.json).length + 1;
        const isFull = chunk.length === MOST_OPERATIONS || bytes + more > mostBytes;
        if (chunk.length > 0 && (isFull || keys.has(next.key))) {
            yield chunk;
            chunk = [];
            keys = new Set();
            bytes = FRAME_BYTES;
        }
        chunk.push(next);
        keys.add(next.key);
        bytes += more;
    }
    if (chunk.length > 0)
        yield chunk;
}
function withToken({ key, json }, token) {
    return { key, json: `${json.slice(0, -1)},"session":${JSON.stringify(token)}}` };
}
function bodyOf({ operations, isAtomic }) {
    const all = operations.map(({ json }) => json).join(",");
    return `{${isAtomic ? '"atomic":true,' : ""}"operations":[${all}]}`;
}
function resultsOf(answer, reviver) {
    try {
        return (0, seen_js_1.parseJson)(answer, reviver).results ?? [];
    }
    catch {
        return [];
    }
}
