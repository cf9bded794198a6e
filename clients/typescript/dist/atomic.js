// Atomic batches: operations on keys of one exact bucket that all take effect, or none does.
import { toStore } from "./attributes.js";
import { operation, resultsOf } from "./batches.js";
import { countersIn, encodeEdit } from "./edits.js";
import { edited, read } from "./entry.js";
import { Refused } from "./errors.js";
import { checkOptions, } from "./options.js";
import { allUnpacked } from "./packing.js";
import { begin, encode, sendBatch } from "./scope.js";
import { fromListed } from "./seen.js";
import { bytesOf } from "./values/codec.js";
import { keepIntegers } from "./values/json.js";
import { conditionOf, needsValue, unchanged } from "./writing.js";
/** Collects the operations of an atomic batch. Nothing is sent before `commit`. */
export class Atomic {
    scope;
    planned = [];
    /** @internal */
    constructor(scope) {
        this.scope = scope;
    }
    /** Stores a value. With `replaces`, the batch fails if the key has changed since that entry. */
    put(key, value, options = {}) {
        checkOptions("put in an atomic batch", options, [
            "replaces",
            "ifExists",
            "ttl",
            "contentType",
            "meta",
        ]);
        return this.store(key, value, conditionOf(key, options), options);
    }
    /** Stores a value. The batch fails if the key has one. */
    create(key, value, options = {}) {
        checkOptions("create in an atomic batch", options, ["ttl", "contentType", "meta"]);
        return this.store(key, value, { "If-None-Match": "*" }, options);
    }
    /** Deletes a key. With `replaces`, the batch fails if the key has changed since that entry. */
    delete(key, options = {}) {
        checkOptions("delete in an atomic batch", options, ["replaces", "ifExists"]);
        return this.add("DELETE", key, { condition: conditionOf(key, options) });
    }
    /** Edits a JSON object. The batch fails if `expect` or a bound fails. The entry has `counters`, and no value. */
    edit(key, edit, options = {}) {
        checkOptions("edit in an atomic batch", options, ["replaces", "ifExists", "ttl"]);
        const encoded = encodeEdit(edit);
        return this.add("POST", key, {
            condition: conditionOf(key, options),
            edit: encoded,
            ttl: options.ttl ?? (encoded.isCheck ? undefined : this.scope.defaults.ttl),
        });
    }
    /** Adds to the integer at a path, as `edit` does. */
    increment(key, path, by = 1, options = {}) {
        checkOptions("increment in an atomic batch", options, ["ifExists", "ttl"]);
        return this.edit(key, { increment: { [path]: by } }, options);
    }
    /** Reads a key. The read sees the operations before it. */
    get(key) {
        return this.add("GET", key, {});
    }
    /** Reads the key of an entry. The batch fails if the key has changed since that entry. */
    check(entry) {
        if (typeof entry?.key !== "string") {
            throw new TypeError(`check takes an entry that was read or written, not ${entry}`);
        }
        return this.add("GET", entry.key, { condition: unchanged(entry) });
    }
    /**
     * Does all operations at one moment, and returns an entry for each. If a condition fails, nothing is written, and the
     * `keys` of the `Conflict` name the keys that have changed.
     */
    async commit(options = {}) {
        const { kind, defaults, transport } = this.scope;
        const task = begin(this.scope, "commit", `atomic batch in ${kind.bucket}`, options);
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
                const results = resultsOf(answer);
                return planned.filter((_, at) => results[at]?.status === 412).map(({ key }) => key);
            },
            conflictText: (answer) => describeMissing(planned, answer),
            ...(id ? { id } : {}),
        };
        const batch = { bucket: kind.bucket, operations: planned, isAtomic: true };
        // A reviver slows parsing down, and only counters need one.
        const reviver = planned.some(({ edit }) => edit?.incremented.length) ? keepIntegers : undefined;
        const results = resultsOf(await sendBatch(this.scope, batch, request, task), reviver);
        const failure = { requestId: id, maybeApplied: id !== undefined };
        const fromNoNode = (fault) => new Refused(`${task.label}: ${fault}; is there a proxy?`, failure);
        if (results.length !== planned.length) {
            throw fromNoNode(`${results.length} results for ${planned.length} operations`);
        }
        for (const result of results)
            transport.logHint(result);
        const seen = await allUnpacked(planned.map(({ key }, at) => fromListed(results[at] ?? {}, key)));
        return planned.map((one, at) => {
            const counters = one.edit ? countersIn(results[at], one.edit, one.key) : {};
            if (!counters)
                throw fromNoNode(`no counters for the edit of ${one.key}`);
            // A copy would lose a `value` that throws when it is read.
            return Object.assign(this.entry(one, seen[at]), { counters });
        });
    }
    entry({ stored, attributes, edit }, seen) {
        // An edit with only `expect` creates no value, and a key without a value has no ETag.
        const isMissing = edit?.hasExpect && seen.etag === undefined;
        if (edit && !isMissing)
            return edited(seen);
        return read(this.scope.kind, stored === undefined ? seen : { ...seen, attributes, values: [{ bytes: bytesOf(stored) }] });
    }
    store(key, value, condition, options) {
        const { kind, defaults } = this.scope;
        const stored = encode(kind, key, value);
        const attributes = toStore(options, kind.codec.contentType);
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
            ...operation(method, bucket, key, fields),
            isWrite: method !== "GET",
            condition,
            stored,
            attributes,
            edit,
        });
        return this;
    }
}
/** Names the first key for which `ifExists` found no value. */
function describeMissing(planned, answer) {
    const results = resultsOf(answer);
    const missing = planned.find(({ condition }, at) => results[at]?.status === 412 && needsValue(condition) && !results[at].etag);
    return missing && `${missing.key} has no value`;
}
