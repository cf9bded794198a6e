"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Atomic = void 0;
const attributes_js_1 = require("./attributes.js");
const batches_js_1 = require("./batches.js");
const edits_js_1 = require("./edits.js");
const entry_js_1 = require("./entry.js");
const errors_js_1 = require("./errors.js");
const options_js_1 = require("./options.js");
const packing_js_1 = require("./packing.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
const codec_js_1 = require("./values/codec.js");
const json_js_1 = require("./values/json.js");
const writing_js_1 = require("./writing.js");
class Atomic {
    scope;
    planned = [];
    constructor(scope) {
        this.scope = scope;
    }
    put(key, value, options = {}) {
        (0, options_js_1.checkOptions)("put in an atomic batch", options, [
            "replaces",
            "ifExists",
            "ttl",
            "contentType",
            "meta",
        ]);
        return this.store(key, value, (0, writing_js_1.conditionOf)(key, options), options);
    }
    create(key, value, options = {}) {
        (0, options_js_1.checkOptions)("create in an atomic batch", options, ["ttl", "contentType", "meta"]);
        return this.store(key, value, { "If-None-Match": "*" }, options);
    }
    delete(key, options = {}) {
        (0, options_js_1.checkOptions)("delete in an atomic batch", options, ["replaces", "ifExists"]);
        return this.add("DELETE", key, { condition: (0, writing_js_1.conditionOf)(key, options) });
    }
    edit(key, edit, options = {}) {
        (0, options_js_1.checkOptions)("edit in an atomic batch", options, ["replaces", "ifExists", "ttl"]);
        const encoded = (0, edits_js_1.encodeEdit)(edit);
        return this.add("POST", key, {
            condition: (0, writing_js_1.conditionOf)(key, options),
            edit: encoded,
            ttl: options.ttl ?? (encoded.isCheck ? undefined : this.scope.defaults.ttl),
        });
    }
    increment(key, path, by = 1, options = {}) {
        (0, options_js_1.checkOptions)("increment in an atomic batch", options, ["ifExists", "ttl"]);
        return this.edit(key, { increment: { [path]: by } }, options);
    }
    get(key) {
        return this.add("GET", key, {});
    }
    check(entry) {
        if (typeof entry?.key !== "string") {
            throw new TypeError(`check takes an entry that was read or written, not ${entry}`);
        }
        return this.add("GET", entry.key, { condition: (0, writing_js_1.unchanged)(entry) });
    }
    async commit(options = {}) {
        const { kind, defaults, transport } = this.scope;
        const task = (0, scope_js_1.begin)(this.scope, "commit", `atomic batch in ${kind.bucket}`, options);
        const planned = [...this.planned];
        if (planned.length === 0)
            return [];
        const id = planned.some(({ isWrite }) => isWrite) ? transport.world.id() : undefined;
        const request = {
            method: "POST",
            path: "/v1/batch",
            parameters: {
                consistency: options.consistency ?? defaults.consistency,
                timeout: true,
            },
            headers: { "Content-Type": "application/json", ...(id ? { "Idempotency-Key": id } : {}) },
            changedKeys: (answer) => {
                const results = (0, batches_js_1.resultsOf)(answer);
                return planned.filter((_, at) => results[at]?.status === 412).map(({ key }) => key);
            },
            conflictText: (answer) => describeMissing(planned, answer),
            ...(id ? { id } : {}),
        };
        const batch = { bucket: kind.bucket, operations: planned, isAtomic: true };
        const reviver = planned.some(({ edit }) => edit?.incremented.length) ? json_js_1.keepIntegers : undefined;
        const results = (0, batches_js_1.resultsOf)(await (0, scope_js_1.sendBatch)(this.scope, batch, request, task), reviver);
        const failure = { requestId: id, maybeApplied: id !== undefined };
        const fromNoNode = (fault) => new errors_js_1.Refused(`${task.label}: ${fault}; is there a proxy?`, failure);
        if (results.length !== planned.length) {
            throw fromNoNode(`${results.length} results for ${planned.length} operations`);
        }
        for (const result of results)
            transport.logHint(result);
        const seen = await (0, packing_js_1.allUnpacked)(planned.map(({ key }, at) => (0, seen_js_1.fromListed)(results[at] ?? {}, key)));
        return planned.map((one, at) => {
            const counters = one.edit ? (0, edits_js_1.countersIn)(results[at], one.edit, one.key) : {};
            if (!counters)
                throw fromNoNode(`no counters for the edit of ${one.key}`);
            return Object.assign(this.entry(one, seen[at]), { counters });
        });
    }
    entry({ stored, attributes, edit }, seen) {
        const isMissing = edit?.hasExpect && seen.etag === undefined;
        if (edit && !isMissing)
            return (0, entry_js_1.edited)(seen);
        return (0, entry_js_1.read)(this.scope.kind, stored === undefined ? seen : { ...seen, attributes, values: [{ bytes: (0, codec_js_1.bytesOf)(stored) }] });
    }
    store(key, value, condition, options) {
        const { kind, defaults } = this.scope;
        const stored = (0, scope_js_1.encode)(kind, key, value);
        const attributes = (0, attributes_js_1.toStore)(options, kind.codec.contentType);
        return this.add("PUT", key, {
            condition,
            stored,
            attributes,
            ttl: options.ttl ?? defaults.ttl,
        });
    }
    add(method, key, terms) {
        const { condition, stored, attributes, edit, ttl } = terms;
        const { bucket, codec } = this.scope.kind;
        const fields = Object.entries({ ...condition, ...(ttl ? { ttl } : {}) }).map(([name, text]) => `"${name.toLowerCase().replaceAll("-", "_")}":${JSON.stringify(text)}`);
        if (stored !== undefined)
            fields.push(codec.field(stored));
        if (edit)
            fields.push(`"edit":${edit.json}`);
        if (attributes && attributes.contentType !== codec.contentType) {
            fields.push(`"content_type":${JSON.stringify(attributes.contentType)}`);
        }
        if (attributes && Object.keys(attributes.meta).length > 0) {
            fields.push(`"meta":${JSON.stringify(attributes.meta)}`);
        }
        this.planned.push({
            ...(0, batches_js_1.operation)(method, bucket, key, fields),
            isWrite: method !== "GET",
            condition,
            stored,
            attributes,
            edit,
        });
        return this;
    }
}
exports.Atomic = Atomic;
function describeMissing(planned, answer) {
    const results = (0, batches_js_1.resultsOf)(answer);
    const missing = planned.find(({ condition }, at) => results[at]?.status === 412 && (0, writing_js_1.needsValue)(condition) && !results[at].etag);
    return missing && `${missing.key} has no value`;
}
