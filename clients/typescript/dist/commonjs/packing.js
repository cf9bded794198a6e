"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.unpacked = unpacked;
exports.allUnpacked = allUnpacked;
const codec_js_1 = require("./values/codec.js");
const MOST_UNPACKED_BYTES = 64 * 2 ** 20;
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
    const reader = packed.pipeThrough(new DecompressionStream("gzip")).getReader();
    const parts = [];
    let bytes = 0;
    try {
        for (let part = await reader.read(); !part.done; part = await reader.read()) {
            bytes += part.value.length;
            if (bytes > MOST_UNPACKED_BYTES) {
                await reader.cancel();
                return { ...stored, fault: "it unpacks to more than 64 MiB" };
            }
            parts.push(part.value);
        }
    }
    catch (error) {
        return { ...stored, fault: `it is not valid gzip (${(0, codec_js_1.messageOf)(error)})` };
    }
    return { bytes: new Uint8Array(await new Blob(parts).arrayBuffer()) };
}
