"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.findPage = findPage;
exports.find = find;
exports.findKeys = findKeys;
exports.findOne = findOne;
exports.findCount = findCount;
const counts_js_1 = require("./counts.js");
const keys_js_1 = require("./keys.js");
const lists_js_1 = require("./lists.js");
const options_js_1 = require("./options.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
async function findPage(scope, query) {
    return (0, lists_js_1.pageOf)(scope, await ask(scope, query, { values: "true" }));
}
async function* find(scope, query) {
    (0, options_js_1.checkOptions)("find", query.options, options_js_1.TAKEN.find);
    for await (const sent of pages(scope, query, { values: "true" }))
        yield* await (0, lists_js_1.pageOf)(scope, sent);
}
async function* findKeys(scope, query) {
    (0, options_js_1.checkOptions)("findKeys", query.options, options_js_1.TAKEN.find);
    for await (const sent of pages(scope, query, {}))
        yield* sent.keys.map(seen_js_1.keyOf);
}
async function findOne(scope, query) {
    (0, options_js_1.checkOptions)("findOne", query.options, options_js_1.TAKEN.find);
    for await (const sent of pages(scope, query, { values: "true" }, 1)) {
        const keys = sent.keys.slice(0, 1);
        if (keys.length > 0)
            return (await (0, lists_js_1.pageOf)(scope, { ...sent, keys })).entries[0];
    }
    return undefined;
}
async function findCount(scope, query) {
    (0, options_js_1.checkOptions)("findCount", query.options, options_js_1.TAKEN.find);
    return (0, counts_js_1.addUp)(scope.transport, (cursor) => send(scope, { ...query, options: { ...query.options, cursor } }, { count: "true" }));
}
async function* pages(scope, query, wanted, limit = lists_js_1.MOST_KEYS) {
    let cursor = null;
    do {
        const options = { ...query.options, limit, cursor };
        const sent = await ask(scope, { ...query, options }, wanted);
        yield sent;
        cursor = sent.next;
        limit = Math.min(10 * limit, lists_js_1.MOST_KEYS);
    } while (cursor !== null);
}
async function ask(scope, query, wanted) {
    const page = (0, seen_js_1.parseJson)(await send(scope, query, wanted));
    scope.transport.logHint(page);
    return page;
}
async function send(scope, { index, equal, options }, { values, count }) {
    const { kind, transport } = scope;
    (0, keys_js_1.checkName)("an index", index);
    const task = (0, scope_js_1.begin)(scope, "findPage", `find in ${index} of ${kind.bucket}`, options);
    const { start, end, prefix } = options;
    const request = {
        method: "GET",
        work: count ? undefined : "list",
        path: `/v1/index/${kind.bucket}/${index}`,
        parameters: {
            equal: equalJson(equal),
            start: start === undefined ? undefined : scalarJson("start", start),
            end: end === undefined ? undefined : scalarJson("end", end),
            prefix: typeof prefix === "string" ? (0, keys_js_1.toBytes)(prefix) : undefined,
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
