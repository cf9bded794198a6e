// The options of calls, and their conversion to request parameters.
const CALL = ["timeout", "consistency", "signal"];
const READ = [...CALL, "maxStaleness"];
const WRITE = [...CALL, "ttl"];
const CREATE = [...WRITE, "contentType", "meta"];
const LIST = [...READ, "start", "end", "reverse"];
const FIND = ["timeout", "signal", "start", "end", "prefix", "reverse"];
/** The valid options of each call, so that a misspelt one is not silently ignored. */
export const TAKEN = {
    get: READ,
    put: [...CREATE, "replaces", "ifExists"],
    create: CREATE,
    update: WRITE,
    delete: [...CALL, "replaces", "ifExists"],
    touch: [...CALL, "replaces"],
    edit: [...WRITE, "replaces", "ifExists"],
    increment: [...WRITE, "ifExists"],
    list: LIST,
    keys: LIST,
    count: LIST,
    page: [...LIST, "limit", "cursor"],
    find: FIND,
    findPage: [...FIND, "limit", "cursor"],
    putMany: WRITE,
    getMany: READ,
    deleteMany: CALL,
    changes: ["timeout", "signal", "since"],
    wait: CALL,
    commit: CALL,
    clear: CALL,
    drop: ["timeout", "signal"],
    configure: ["timeout", "signal"],
    request: ["timeout", "signal", "json", "body", "headers"],
};
const isText = (value) => typeof value === "string";
const isFunction = (value) => typeof value === "function";
/** Type checks for the options that are not validated elsewhere. */
const KINDS = {
    ttl: [isText, 'a time such as "30m", or "none"'],
    consistency: [isText, 'a level such as "quorum"'],
    meta: [
        // The entries of a `Map` or an array would be lost.
        (value) => typeof value === "object" && !(Symbol.iterator in Object(value)),
        'an object such as { owner: "ada" }',
    ],
    missIfDown: [(value) => typeof value === "boolean", "true or false"],
    encode: [isFunction, "a function"],
    decode: [isFunction, "a function"],
    prefix: [isText, "a string"],
    cursor: [isText, "the `next` of a page"],
    since: [isText, '"now", "beginning" or the `next` of a page'],
    signal: [
        (value) => typeof value.addEventListener === "function",
        "the `signal` of an AbortController",
    ],
};
/** Throws a `TypeError` for options that a call does not have, or that are of a wrong kind. */
export function checkOptions(call, options, taken) {
    if (typeof options !== "object" || options === null) {
        // A string in this place may be a token.
        const kind = options === null ? "null" : typeof options;
        throw new TypeError(`${call} takes options as { ${taken.join(", ")} }, not ${kind}`);
    }
    for (const [name, value] of Object.entries(options)) {
        // `undefined` counts as omitted.
        if (value === undefined)
            continue;
        if (!taken.includes(name)) {
            throw new TypeError(`${call} has no option ${name}; it takes ${taken.join(", ")}`);
        }
        if (value !== null)
            checkKind(name, value);
    }
}
/** Throws a `TypeError` for a value that this option can't have. */
export function checkKind(name, value) {
    const [fits, description] = KINDS[name] ?? [];
    if (fits?.(value) === false)
        throw new TypeError(`${name} is ${description}, not ${value}`);
}
/** Formats an argument for an error. Hides objects, because they may hold a token. */
export function shown(value) {
    return Object(value) === value ? "an object" : JSON.stringify(value);
}
/** From the largest unit to the smallest. */
export const UNITS_MS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };
/** The milliseconds of a time. */
export function milliseconds(name, duration) {
    const [, digits, unit] = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)$/.exec(duration) ?? [];
    const ms = Number(digits) * UNITS_MS[unit];
    if (!(ms > 0)) {
        throw new TypeError(`${name} is a time such as "500ms" or "5s", not ${shown(duration)}`);
    }
    return ms;
}
/** The consistency level of a read. `any` becomes `one`. */
export function readLevel(level) {
    return level === "any" ? "one" : level;
}
/** The parameter of a read. Throws a `TypeError` for a wrong bound. */
export function freshness({ maxStaleness, consistency }, defaults) {
    if (maxStaleness === undefined || maxStaleness === null) {
        return { consistency: readLevel(consistency ?? defaults.consistency) };
    }
    const ms = milliseconds("maxStaleness", maxStaleness);
    if (ms >= 1 && ms <= UNITS_MS.h)
        return { max_staleness: maxStaleness };
    throw new TypeError(`maxStaleness is ${maxStaleness}: use 1 ms to 1 h`);
}
