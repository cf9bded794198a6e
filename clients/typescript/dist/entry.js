// Entries: values with their version information.
import { InvalidValue, Siblings } from "./errors.js";
import { nameOf } from "./keys.js";
import { messageOf } from "./values/codec.js";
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
/** Builds an entry. Any decoding error is thrown later, when `value` is read. */
export function read(kind, seen) {
    const details = detailsOf(seen);
    if (seen.values.length === 0) {
        return Object.assign(details, { exists: false, value: kind.missing() });
    }
    try {
        details.siblings = decode(kind, seen);
        const [only] = details.siblings;
        if (details.siblings.length === 1)
            return existing(details, only);
        // Decoded again: a merge function may change what it is given.
        if (kind.merge)
            return existing(details, merged(kind.merge, decode(kind, seen)));
    }
    catch (error) {
        return withoutValue(details, () => error);
    }
    const entry = withoutValue(details, () => error);
    const error = new Siblings(siblingsText(kind.bucket, details), entry);
    return entry;
}
/** Completes `details` to the entry of a key that has this value. A copy would be slow. */
export function existing(details, value) {
    return Object.assign(details, { exists: true, value: value });
}
/** The entry of an edit in an atomic batch. The key has a value, but the response does not contain it. */
export function edited(seen) {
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
    return `${nameOf(bucket, key)} has ${siblings.length} values that were written at the same time. Give the bucket a merge function, or choose one: put it with replaces`;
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
            const message = `${nameOf(bucket, key)} can't be read: ${messageOf(error)}`;
            throw new InvalidValue(message, key, bytes, { cause: error });
        }
    });
}
