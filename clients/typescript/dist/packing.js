// Values that are stored with a `Content-Encoding`. Only the response to a GET of one value is unpacked on its way.
import { messageOf } from "./values/codec.js";
/** A small value can unpack to gigabytes. */
export const MOST_UNPACKED_BYTES = 64 * 2 ** 20;
/** The fault of a value that exceeds the limit. */
export const TOO_LARGE = "it unpacks to more than 64 MiB";
const GZIP = /^(x-)?gzip$/i;
/** Unpacks the gzipped values of a key. A value that can't be unpacked gets a `fault`. */
export function unpacked(seen) {
    if (!seen.values.some(isGzipped))
        return seen;
    return Promise.all(seen.values.map(unpack)).then((values) => ({ ...seen, values }));
}
/** As `unpacked`, for one key after the other. */
export async function allUnpacked(all) {
    const done = [];
    for (const seen of all)
        done.push(seen.values.some(isGzipped) ? await unpacked(seen) : seen);
    return done;
}
function isGzipped({ contentEncoding }) {
    return GZIP.test(contentEncoding ?? "");
}
async function unpack(stored) {
    if (!isGzipped(stored))
        return stored;
    const packed = new Blob([stored.bytes]).stream();
    try {
        const bytes = await readToLimit(packed.pipeThrough(new DecompressionStream("gzip")));
        return bytes ? { bytes } : { ...stored, fault: TOO_LARGE };
    }
    catch (error) {
        return { ...stored, fault: invalidAs("gzip", error) };
    }
}
/** The fault of bytes that don't have their encoding. */
export function invalidAs(encoding, error) {
    return `it is not valid ${encoding} (${messageOf(error)})`;
}
/** Reads a stream that is being unpacked. Cancels it and returns `undefined` if it exceeds the limit. */
export async function readToLimit(stream) {
    const reader = stream.getReader();
    const parts = [];
    let bytes = 0;
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
        bytes += part.value.length;
        if (bytes > MOST_UNPACKED_BYTES) {
            await reader.cancel();
            return undefined;
        }
        parts.push(part.value);
    }
    return joined(parts);
}
/** Copies the parts, because they are views of buffers that hold other data too. */
export function joined(parts) {
    const whole = new Uint8Array(parts.reduce((bytes, part) => bytes + part.length, 0));
    let at = 0;
    for (const part of parts) {
        whole.set(part, at);
        at += part.length;
    }
    return whole;
}
