// Queries of an index, page by page.
import { checkName, toBytes } from "./keys.js";
import { MOST_KEYS, pageOf } from "./lists.js";
import { checkOptions, TAKEN, } from "./options.js";
import { begin } from "./scope.js";
import { keyOf, parseJson } from "./seen.js";
/** One page of a query. */
export async function findPage(scope, query) {
    return pageOf(scope, await ask(scope, query, "true"));
}
/** All entries of a query. Each page has its own time. */
export async function* find(scope, query) {
    checkOptions("find", query.options, TAKEN.find);
    for await (const sent of pages(scope, query, "true"))
        yield* await pageOf(scope, sent);
}
/** All keys of a query, without their values. */
export async function* findKeys(scope, query) {
    checkOptions("findKeys", query.options, TAKEN.find);
    for await (const sent of pages(scope, query))
        yield* sent.keys.map(keyOf);
}
async function* pages(scope, query, values) {
    let cursor = null;
    do {
        const options = { ...query.options, limit: MOST_KEYS, cursor };
        const sent = await ask(scope, { ...query, options }, values);
        yield sent;
        cursor = sent.next;
    } while (cursor !== null);
}
/** Sends no consistency level, because nodes refuse every level here. */
async function ask(scope, { index, equal, options }, values) {
    const { kind, transport } = scope;
    checkName("an index", index);
    const task = begin(scope, "findPage", `find in ${index} of ${kind.bucket}`, options);
    const { start, end, prefix } = options;
    const request = {
        method: "GET",
        work: "list",
        path: `/v1/index/${kind.bucket}/${index}`,
        parameters: {
            equal: equalJson(equal),
            start: start === undefined ? undefined : scalarJson("start", start),
            end: end === undefined ? undefined : scalarJson("end", end),
            prefix: typeof prefix === "string" ? toBytes(prefix) : undefined,
            reverse: options.reverse ? "true" : undefined,
            limit: options.limit?.toString(),
            values,
            cursor: options.cursor ?? undefined,
            timeout: true,
        },
    };
    const page = parseJson(await transport.send(request, task));
    transport.logHint(page);
    return page;
}
function equalJson(equal) {
    if (!Array.isArray(equal)) {
        throw new TypeError('the values of the first fields come in an array, before the options: ["paid"], or []');
    }
    const texts = Array.from(equal, (value, at) => scalarJson(`equal[${at}]`, value));
    return texts.length > 0 ? `[${texts.join(",")}]` : undefined;
}
function scalarJson(name, value) {
    if (typeof value === "bigint")
        return String(value);
    if (typeof value === "number") {
        if (!Number.isFinite(value))
            throw new TypeError(`${name} is ${value}, which JSON can't hold`);
        // All parsers read a number with an exponent as a float, as in a stored value.
        if (Number.isSafeInteger(value) || /[.e]/.test(String(value)))
            return String(value);
        throw new TypeError(`${name} is an integer beyond 2^53, which has lost digits: use a bigint`);
    }
    if (value === null || typeof value === "string" || typeof value === "boolean") {
        return JSON.stringify(value);
    }
    const kind = Array.isArray(value) ? "array" : typeof value;
    throw new TypeError(`${name} is a string, a number, a boolean or null; its type is ${kind}`);
}
