"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.TOO_LARGE = exports.MOST_UNPACKED_BYTES = void 0;
exports.unpacked = unpacked;
exports.allUnpacked = allUnpacked;
exports.invalidAs = invalidAs;
exports.readToLimit = readToLimit;
exports.joined = joined;
const codec_js_1 = require("./values/codec.js");
exports.MOST_UNPACKED_BYTES = 64 * 2 ** 20;
exports.TOO_LARGE = "it unpacks to more than 64 MiB";
const GZIP = /^(x-)?gzip$/i;
function unpacked(seen) {
    if (!seen.values.some(isGzipped))
        return seen;
    return Promise.all(seen.values.map(unpack)).then((values) => ({ ...seen, values }));
}
async function allUnpacked(all) {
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
        return bytes ? { bytes } : { ...stored, fault: exports.TOO_LARGE };
    }
    catch (error) {
        return { ...stored, fault: invalidAs("gzip", error) };
    }
}
function invalidAs(encoding, error) {
    return `it is not valid ${encoding} (${(0, codec_js_1.messageOf)(error)})`;
}
async function readToLimit(stream) {
    const reader = stream.getReader();
    const parts = [];
    let bytes = 0;
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
        bytes += part.value.length;
        if (bytes > exports.MOST_UNPACKED_BYTES) {
            await reader.cancel();
            return undefined;
        }
        parts.push(part.value);
    }
    return joined(parts);
}
function joined(parts) {
    const whole = new Uint8Array(parts.reduce((bytes, part) => bytes + part.length, 0));
    let at = 0;
    for (const part of parts) {
        whole.set(part, at);
        at += part.length;
    }
    return whole;
}
