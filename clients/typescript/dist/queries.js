// Queries of an index, page by page.
import { addUp } from "./counts.js";
import { checkName, toBytes } from "./keys.js";
import { MOST_KEYS, pageOf } from "./lists.js";
import { checkOptions, TAKEN, } from "./options.js";
import { begin } from "./scope.js";
import { keyOf, parseJson } from "./seen.js";
/** One page of a query. */
export async function findPage(scope, query) {
    return pageOf(scope, await ask(scope, query, { values: "true" }));
}
/** All entries of a query. Each page has its own time. */
export async function* find(scope, query) {
    checkOptions("find", query.options, TAKEN.find);
    for await (const sent of pages(scope, query, { values: "true" }))
        yield* await pageOf(scope, sent);
}
/** All keys of a query, without their values. */
export async function* findKeys(scope, query) {
    checkOptions("findKeys", query.options, TAKEN.find);
    for await (const sent of pages(scope, query, {}))
        yield* sent.keys.map(keyOf);
}
/** The first entry of a query. */
export async function findOne(scope, query) {
    checkOptions("findOne", query.options, TAKEN.find);
    for await (const sent of pages(scope, query, { values: "true" }, 1)) {
        const keys = sent.keys.slice(0, 1);
        if (keys.length > 0)
            return (await pageOf(scope, { ...sent, keys })).entries[0];
    }
    return undefined;
}
/** The number of entries of a query. */
export async function findCount(scope, query) {
    checkOptions("findCount", query.options, TAKEN.find);
    return addUp(scope.transport, (cursor) => send(scope, { ...query, options: { ...query.options, cursor } }, { count: "true" }));
}
async function* pages(scope, query, wanted, limit = MOST_KEYS) {
    let cursor = null;
    do {
        const options = { ...query.options, limit, cursor };
        const sent = await ask(scope, { ...query, options }, wanted);
        yield sent;
        cursor = sent.next;
        // Expired keys use up the limit, so small pages could stay empty for long.
        limit = Math.min(10 * limit, MOST_KEYS);
    } while (cursor !== null);
}
async function ask(scope, query, wanted) {
    const page = parseJson(await send(scope, query, wanted));
    scope.transport.logHint(page);
    return page;
}
/** Sends no consistency level, because nodes refuse every level here. */
async function send(scope, { index, equal, options }, { values, count }) {
    const { kind, transport } = scope;
    checkName("an index", index);
    const task = begin(scope, "findPage", `find in ${index} of ${kind.bucket}`, options);
    const { start, end, prefix } = options;
    const request = {
        method: "GET",
        work: count ? undefined : "list",
        path: `/v1/index/${kind.bucket}/${index}`,
        parameters: {
            equal: equalJson(equal),
            start: start === undefined ? undefined : scalarJson("start", start),
            end: end === undefined ? undefined : scalarJson("end", end),
            prefix: typeof prefix === "string" ? toBytes(prefix) : undefined,
            reverse: options.reverse ? "true" : undefined,
            limit: options.limit?.toString(),
            values,
            count,
            cursor: options.cursor ?? undefined,
            timeout: true,
        },
    };
    return transport.send(request, task);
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
