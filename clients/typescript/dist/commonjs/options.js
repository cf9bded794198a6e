"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.UNITS_MS = exports.TAKEN = void 0;
exports.checkOptions = checkOptions;
exports.checkKind = checkKind;
exports.shown = shown;
exports.milliseconds = milliseconds;
exports.readLevel = readLevel;
exports.freshness = freshness;
const CALL = ["timeout", "consistency", "signal"];
const READ = [...CALL, "maxStaleness"];
const WRITE = [...CALL, "ttl"];
const CREATE = [...WRITE, "contentType", "meta"];
const LIST = [...READ, "start", "end", "reverse"];
const FIND = ["timeout", "signal", "start", "end", "prefix", "reverse"];
exports.TAKEN = {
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
const KINDS = {
    ttl: [isText, 'a time such as "30m", or "none"'],
    consistency: [isText, 'a level such as "quorum"'],
    meta: [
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
function checkOptions(call, options, taken) {
    if (typeof options !== "object" || options === null) {
        const kind = options === null ? "null" : typeof options;
        throw new TypeError(`${call} takes options as { ${taken.join(", ")} }, not ${kind}`);
    }
    for (const [name, value] of Object.entries(options)) {
        if (value === undefined)
            continue;
        if (!taken.includes(name)) {
            throw new TypeError(`${call} has no option ${name}; it takes ${taken.join(", ")}`);
        }
        if (value !== null)
            checkKind(name, value);
    }
}
function checkKind(name, value) {
    const [fits, description] = KINDS[name] ?? [];
    if (fits?.(value) === false)
        throw new TypeError(`${name} is ${description}, not ${value}`);
}
function shown(value) {
    return Object(value) === value ? "an object" : JSON.stringify(value);
}
exports.UNITS_MS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };
function milliseconds(name, duration) {
    const [, digits, unit] = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)$/.exec(duration) ?? [];
    const ms = Number(digits) * exports.UNITS_MS[unit];
    if (!(ms > 0)) {
        throw new TypeError(`${name} is a time such as "500ms" or "5s", not ${shown(duration)}`);
    }
    return ms;
}
function readLevel(level) {
    return level === "any" ? "one" : level;
}
function freshness({ maxStaleness, consistency }, defaults) {
    if (maxStaleness === undefined || maxStaleness === null) {
        return { consistency: readLevel(consistency ?? defaults.consistency) };
    }
    const ms = milliseconds("maxStaleness", maxStaleness);
    if (ms >= 1 && ms <= exports.UNITS_MS.h)
        return { max_staleness: maxStaleness };
    throw new TypeError(`maxStaleness is ${maxStaleness}: use 1 ms to 1 h`);
}
