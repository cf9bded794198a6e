"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.toStore = toStore;
exports.headersOf = headersOf;
exports.attributesIn = attributesIn;
const META_PREFIX = "starling-meta-";
const NAME = /^[\w!#$%&'*+.^`|~-]+$/;
const UNFIT = /[^\t -~\u0080-\u{10ffff}]|\p{Surrogate}|^[ \t]|[ \t]$/u;
function toStore({ contentType, meta }, usualType) {
    const pairs = Object.entries(meta ?? {}).map(([name, text]) => {
        if (NAME.test(name))
            return [name.toLowerCase(), checked(name, text)];
        throw new TypeError(`"${name}" can't be the name of metadata: use letters, digits and -`);
    });
    return {
        contentType: checked("contentType", contentType ?? "") || usualType,
        meta: Object.fromEntries(pairs),
    };
}
function checked(name, text) {
    if (typeof text !== "string")
        throw new TypeError(`${name} is a string, not ${typeof text}`);
    if (!UNFIT.test(text))
        return text;
    throw new TypeError(`${name} has a control character, or a space at its start or end`);
}
function headersOf({ contentType, meta }) {
    const named = Object.entries(meta).map(([name, text]) => [META_PREFIX + name, toHeader(text)]);
    return { "Content-Type": toHeader(contentType), ...Object.fromEntries(named) };
}
function attributesIn(headers) {
    const meta = [];
    headers.forEach((text, header) => {
        const name = header.toLowerCase();
        if (name.startsWith(META_PREFIX))
            meta.push([name.slice(META_PREFIX.length), fromHeader(text)]);
    });
    const contentType = fromHeader(headers.get("Content-Type") ?? "") || undefined;
    return { contentType, meta: Object.fromEntries(meta) };
}
const ASCII = /^[\t -~]*$/;
const utf8 = new TextDecoder("utf-8", { ignoreBOM: true });
function toHeader(text) {
    if (ASCII.test(text))
        return text;
    return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}
function fromHeader(text) {
    if (ASCII.test(text))
        return text;
    return utf8.decode(Uint8Array.from(text, (character) => character.charCodeAt(0)));
}
