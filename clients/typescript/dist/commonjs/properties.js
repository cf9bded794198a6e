"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.LONGEST_TTL_MS = void 0;
exports.configure = configure;
const builds_js_1 = require("./builds.js");
const errors_js_1 = require("./errors.js");
const options_js_1 = require("./options.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
const json_js_1 = require("./values/json.js");
exports.LONGEST_TTL_MS = 3_650 * options_js_1.UNITS_MS.d;
const DURATION_PART = /(\d+(?:\.\d+)?)(ms|s|m|h|d)/g;
const DEFAULTS = {
    ttl: null,
    group_by: null,
    exact: false,
    documents: false,
    changes: false,
    declared: false,
};
async function configure(scope, properties, options) {
    const { kind, transport } = scope;
    const task = (0, scope_js_1.beginWithAllNodes)(scope, "configure", `configure ${kind.bucket}`, options);
    const { ttl } = properties;
    const patch = { ...properties, ttl: ttlText(ttl) };
    const request = {
        method: "PATCH",
        path: `/v1/buckets/${kind.bucket}`,
        parameters: {},
        headers: { "Content-Type": "application/json" },
        body: (0, json_js_1.writeJson)(patch),
        id: transport.world.id(),
    };
    let current;
    try {
        current = (0, seen_js_1.parseJson)(await transport.send(request, task));
    }
    catch (error) {
        if (!(error instanceof errors_js_1.Refused && error.code === "forbidden"))
            throw error;
        current = await (0, builds_js_1.readProperties)(scope, task);
        const failed = (0, builds_js_1.indexInState)(patch, current, "failed");
        if (failed !== undefined) {
            const why = `index ${failed} has failed, and only an admin can build it again`;
            throw new errors_js_1.Refused(`${error.message} (${why})`, error);
        }
        if (!changesNothing(patch, current))
            throw error;
    }
    transport.logHint(current);
    return (0, builds_js_1.untilBuilt)(scope, patch, current, task);
}
function ttlText(ttl) {
    if (typeof ttl !== "number")
        return ttl === "none" ? null : ttl;
    const ms = Math.round(ttl * 1_000);
    if (!(ms >= 1 && ms <= exports.LONGEST_TTL_MS)) {
        throw new TypeError(`ttl is ${ttl} s: use 1 ms to 3650 days, or null`);
    }
    const [unit, unitMs] = Object.entries(options_js_1.UNITS_MS).find(([, each]) => ms % each === 0) ?? ["ms", 1];
    return `${ms / unitMs}${unit}`;
}
function changesNothing(patch, current) {
    const { dropping, ...has } = { ...DEFAULTS, ...current };
    const isSame = ([name, value]) => {
        if (value === undefined)
            return true;
        if (name === "ttl")
            return length(value) === length(has[name]);
        if (name === "indexes")
            return hasIndexes(current, patch.indexes ?? null);
        if (name === "limits")
            return hasLimits(current, patch.limits ?? null);
        if (name === "sites")
            return hasSites(current, patch.sites ?? []);
        return name in has && has[name] === (value ?? DEFAULTS[name]);
    };
    return !dropping && Object.entries(patch).every(isSame);
}
function hasIndexes(current, named) {
    if (named === null)
        return Object.keys(current.indexes ?? {}).length === 0;
    if (typeof named !== "object" || Array.isArray(named))
        return false;
    return Object.entries(named).every(([name, wanted]) => wanted === undefined || (0, builds_js_1.hasIndex)(current, name, wanted));
}
function hasLimits(current, named) {
    const limits = new Map(Object.entries(current.limits ?? {}));
    if (named === null)
        return limits.size === 0;
    if (typeof named !== "object" || Array.isArray(named))
        return false;
    return Object.entries(named).every(([name, wanted]) => wanted === undefined || wanted === (limits.get(name) ?? null));
}
function hasSites(current, named) {
    const sites = current.sites ?? [];
    if (!Array.isArray(named))
        return false;
    return named.every((site) => sites.includes(site)) && sites.every((site) => named.includes(site));
}
function length(duration) {
    if (typeof duration !== "string" || duration.replace(DURATION_PART, "") !== "")
        return duration;
    const parts = Array.from(duration.matchAll(DURATION_PART), ([, number, unit]) => Number(number) * options_js_1.UNITS_MS[unit]);
    return Math.round(parts.reduce((sum, ms) => sum + ms, 0));
}
