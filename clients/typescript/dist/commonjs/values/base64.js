"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.toBase64 = toBase64;
exports.toBase64Url = toBase64Url;
exports.fromBase64 = fromBase64;
const ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const utf8 = new TextEncoder();
const CODES = utf8.encode(ALPHABET);
const BITS = new Uint8Array(256);
for (const [bits, code] of CODES.entries())
    BITS[code] = bits;
BITS[0x2d] = 62;
BITS[0x5f] = 63;
function toBase64(bytes) {
    const text = new Uint8Array(Math.ceil(bytes.length / 3) * 4).fill(0x3d);
    for (let from = 0, to = 0; from < bytes.length; from += 3, to += 4) {
        const group = ((bytes[from] ?? 0) << 16) | ((bytes[from + 1] ?? 0) << 8) | (bytes[from + 2] ?? 0);
        const length = Math.min(bytes.length - from, 3) + 1;
        for (let at = 0; at < length; at += 1)
            text[to + at] = CODES[(group >> (18 - 6 * at)) & 63] ?? 0;
    }
    return new TextDecoder().decode(text);
}
function toBase64Url(bytes) {
    return toBase64(bytes).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}
function fromBase64(text) {
    const codes = utf8.encode(text.replace(/=+$/, ""));
    const bytes = new Uint8Array(Math.floor((codes.length * 3) / 4));
    for (let from = 0, to = 0; from < codes.length; from += 4, to += 3) {
        let group = 0;
        for (let at = 0; at < 4; at += 1)
            group = (group << 6) | (BITS[codes[from + at] ?? 0] ?? 0);
        bytes[to] = group >> 16;
        bytes[to + 1] = group >> 8;
        bytes[to + 2] = group;
    }
    return bytes;
}
