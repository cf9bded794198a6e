"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.MOST_KEYS = void 0;
exports.page = page;
exports.pageOf = pageOf;
exports.list = list;
exports.count = count;
exports.keys = keys;
const builds_js_1 = require("./builds.js");
const counts_js_1 = require("./counts.js");
const entry_js_1 = require("./entry.js");
const keys_js_1 = require("./keys.js");
const options_js_1 = require("./options.js");
const packing_js_1 = require("./packing.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
exports.MOST_KEYS = 1_000;
async function page(scope, prefix, options) {
    return pageOf(scope, (0, seen_js_1.parseJson)(await ask(scope, prefix, options, { values: "true" })));
}
async function pageOf(scope, { keys, next }) {
    const all = await (0, packing_js_1.allUnpacked)(keys.map((listed) => (0, seen_js_1.fromListed)(listed)));
    const entries = all.map((seen) => (0, entry_js_1.read)(scope.kind, seen));
    return { entries, next, [Symbol.iterator]: () => entries[Symbol.iterator]() };
}
async function ask(scope, prefix, options, { values, count }) {
    const { kind, defaults, transport, session } = scope;
    const task = (0, scope_js_1.begin)(scope, "page", `list ${kind.bucket}`, options);
    const bytes = (key) => (key === undefined ? undefined : (0, keys_js_1.toBytes)(key));
    const beginning = (0, keys_js_1.toBytes)(prefix);
    const request = {
        method: "GET",
        work: count ? undefined : "list",
        path: `/v1/keys/${kind.bucket}`,
        parameters: {
            prefix: beginning.length > 0 ? beginning : undefined,
            start: bytes(options.start),
            end: bytes(options.end),
            reverse: options.reverse ? "true" : undefined,
            limit: options.limit?.toString(),
            values,
            count,
            cursor: options.cursor ?? undefined,
            ...(0, options_js_1.freshness)(options, defaults),
            timeout: true,
        },
    };
    if (session &&
        (session.tokens.ofBucket(kind.bucket) || (await (0, builds_js_1.readProperties)(scope, task)).exact)) {
        return session.sendList(kind.bucket, request, task);
    }
    return transport.send(request, task);
}
async function* list(scope, prefix, options) {
    (0, options_js_1.checkOptions)("list", options, options_js_1.TAKEN.list);
    let cursor = null;
    do {
        const { entries, next } = await page(scope, prefix, {
            ...options,
            limit: exports.MOST_KEYS,
            cursor,
        });
        yield* entries;
        cursor = next;
    } while (cursor !== null);
}
async function count(scope, prefix, options) {
    (0, options_js_1.checkOptions)("count", options, options_js_1.TAKEN.count);
    return (0, counts_js_1.addUp)(scope.transport, (cursor) => ask(scope, prefix, { ...options, cursor }, { count: "true" }));
}
async function* keys(scope, prefix, options) {
    (0, options_js_1.checkOptions)("keys", options, options_js_1.TAKEN.keys);
    let cursor = null;
    do {
        const sent = (0, seen_js_1.parseJson)(await ask(scope, prefix, { ...options, limit: exports.MOST_KEYS, cursor }, {}));
        yield* sent.keys.map(seen_js_1.keyOf);
        cursor = sent.next;
    } while (cursor !== null);
}
