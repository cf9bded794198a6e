"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.read = read;
exports.existing = existing;
exports.edited = edited;
const errors_js_1 = require("./errors.js");
const keys_js_1 = require("./keys.js");
const codec_js_1 = require("./values/codec.js");
function detailsOf(seen) {
    const details = {
        key: seen.key,
        siblings: [],
        version: seen.version,
        expires: seen.expires === undefined ? undefined : new Date(seen.expires),
        etag: seen.etag,
    };
    Object.assign(details, seen.attributes);
    if (seen.modified !== undefined)
        details.modified = new Date(seen.modified);
    if (seen.revision !== undefined)
        details.revision = seen.revision;
    if (seen.staleness !== undefined)
        details.staleness = seen.staleness;
    return details;
}
function read(kind, seen) {
    const details = detailsOf(seen);
    if (seen.values.length === 0) {
        return Object.assign(details, { exists: false, value: kind.missing() });
    }
    try {
        details.siblings = decode(kind, seen);
        const [only] = details.siblings;
        if (details.siblings.length === 1)
            return existing(details, only);
        if (kind.merge)
            return existing(details, merged(kind.merge, decode(kind, seen)));
    }
    catch (error) {
        return withoutValue(details, () => error);
    }
    const entry = withoutValue(details, () => error);
    const error = new errors_js_1.Siblings(siblingsText(kind.bucket, details), entry);
    return entry;
}
function existing(details, value) {
    return Object.assign(details, { exists: true, value: value });
}
function edited(seen) {
    const message = `the edit of ${seen.key} returns only counters: add a get to the batch for the value`;
    return withoutValue(detailsOf(seen), () => new TypeError(message));
}
function merged(merge, values) {
    return values.reduce((one, other) => merge(one, other));
}
function withoutValue(details, reason) {
    const entry = { ...details, exists: true };
    return Object.defineProperty(entry, "value", {
        get() {
            throw reason();
        },
    });
}
function siblingsText(bucket, { key, siblings }) {
    return `${(0, keys_js_1.nameOf)(bucket, key)} has ${siblings.length} values that were written at the same time. Give the bucket a merge function, or choose one: put it with replaces`;
}
function decode({ bucket, codec }, { key, values }) {
    return values.map(({ bytes, contentEncoding, fault }) => {
        try {
            if (fault)
                throw new TypeError(fault);
            if (contentEncoding && contentEncoding !== "identity") {
                throw new TypeError(`it is stored with Content-Encoding ${contentEncoding}`);
            }
            return codec.decode(bytes);
        }
        catch (error) {
            const message = `${(0, keys_js_1.nameOf)(bucket, key)} can't be read: ${(0, codec_js_1.messageOf)(error)}`;
            throw new errors_js_1.InvalidValue(message, key, bytes, { cause: error });
        }
    });
}
