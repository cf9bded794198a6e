// Lists of a bucket's keys, page by page.
import { readProperties } from "./builds.js";
import { addUp } from "./counts.js";
import { read } from "./entry.js";
import { toBytes } from "./keys.js";
import { checkOptions, freshness, TAKEN } from "./options.js";
import { allUnpacked } from "./packing.js";
import { begin } from "./scope.js";
import { fromListed, keyOf, parseJson } from "./seen.js";
export const MOST_KEYS = 1_000;
/** One page of a list. */
export async function page(scope, prefix, options) {
    return pageOf(scope, parseJson(await ask(scope, prefix, options, { values: "true" })));
}
/** Reads the values of a page. */
export async function pageOf(scope, { keys, next }) {
    const all = await allUnpacked(keys.map((listed) => fromListed(listed)));
    // A listed key has a value, so its entry never shows the default.
    const entries = all.map((seen) => read(scope.kind, seen));
    return { entries, next, [Symbol.iterator]: () => entries[Symbol.iterator]() };
}
async function ask(scope, prefix, options, { values, count }) {
    const { kind, defaults, transport, session } = scope;
    const task = begin(scope, "page", `list ${kind.bucket}`, options);
    const bytes = (key) => (key === undefined ? undefined : toBytes(key));
    const beginning = toBytes(prefix);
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
            ...freshness(options, defaults),
            timeout: true,
        },
    };
    // Only the lists of an exact bucket take a session.
    if (session &&
        (session.tokens.ofBucket(kind.bucket) || (await readProperties(scope, task)).exact)) {
        return session.sendList(kind.bucket, request, task);
    }
    return transport.send(request, task);
}
/** All keys of a list. Each page has its own timeout. */
export async function* list(scope, prefix, options) {
    // Check here, because `page` accepts more options than `list`.
    checkOptions("list", options, TAKEN.list);
    let cursor = null;
    do {
        const { entries, next } = await page(scope, prefix, {
            ...options,
            limit: MOST_KEYS,
            cursor,
        });
        yield* entries;
        cursor = next;
    } while (cursor !== null);
}
/** The number of keys of a list. */
export async function count(scope, prefix, options) {
    checkOptions("count", options, TAKEN.count);
    return addUp(scope.transport, (cursor) => ask(scope, prefix, { ...options, cursor }, { count: "true" }));
}
/** All keys of a list, without their values. */
export async function* keys(scope, prefix, options) {
    checkOptions("keys", options, TAKEN.keys);
    let cursor = null;
    do {
        const sent = parseJson(await ask(scope, prefix, { ...options, limit: MOST_KEYS, cursor }, {}));
        yield* sent.keys.map(keyOf);
        cursor = sent.next;
    } while (cursor !== null);
}
