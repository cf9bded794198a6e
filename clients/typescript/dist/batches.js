// Operations on many keys in one request.
import { checkKey, key64, keyText } from "./keys.js";
import { parseJson } from "./seen.js";
const MOST_OPERATIONS = 1_000;
const MOST_BYTES = 16 * 1024 * 1024;
/** `{"operations":[` and `]}`. */
const FRAME_BYTES = 17;
const NOT_ASCII = /[^ -~]/;
const utf8 = new TextEncoder();
/** Encodes an operation as JSON. `fields` are additional members, already encoded. */
export function operation(method, bucket, key, fields = []) {
    checkKey(key);
    const text = keyText(key);
    const name = text.isWellFormed() ? `"key":${JSON.stringify(text)}` : `"key64":"${key64(key)}"`;
    const all = [`"method":"${method}"`, `"bucket":"${bucket}"`, name, ...fields];
    return { key: text, json: `{${all.join(",")}}` };
}
/**
 * Divides operations into requests. A repeated key starts a new request, so that the later write wins even if the
 * earlier one is retried.
 */
export async function* inRequests(operations, isInSession) {
    // Tokens are added later, and grow with the siblings of their keys.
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
/** Adds a session token to an operation. */
export function withToken({ key, json }, token) {
    return { key, json: `${json.slice(0, -1)},"session":${JSON.stringify(token)}}` };
}
/** The body of a request. */
export function bodyOf({ operations, isAtomic }) {
    const all = operations.map(({ json }) => json).join(",");
    return `{${isAtomic ? '"atomic":true,' : ""}"operations":[${all}]}`;
}
/** Empty for a response that does not come from a node. */
export function resultsOf(answer, reviver) {
    try {
        return parseJson(answer, reviver).results ?? [];
    }
    catch {
        return [];
    }
}
