"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.checkBucket = checkBucket;
exports.checkName = checkName;
exports.keyBytes = keyBytes;
exports.toBytes = toBytes;
exports.keyText = keyText;
exports.checkedText = checkedText;
exports.checkKey = checkKey;
exports.keyPath = keyPath;
exports.key64 = key64;
exports.percentEncode = percentEncode;
exports.nameOf = nameOf;
const options_js_1 = require("./options.js");
const BUCKET = /^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/;
const MOST_BYTES = 2_048;
const PLAIN = /[A-Za-z0-9\-._~/]/;
const SIMPLE = /^[\w:~-][\w.:~-]{0,255}(?:\/[\w:~-][\w.:~-]{0,255}){0,6}$/;
const utf8 = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
function checkBucket(name) {
    checkName("a bucket", name);
}
function checkName(kind, name) {
    if (typeof name !== "string" || !BUCKET.test(name)) {
        throw new TypeError(`${kind} is named by 1 to 128 letters, digits, ".", "_" or "-", the first a letter or digit, not ${(0, options_js_1.shown)(name)}`);
    }
}
function keyBytes(key) {
    const bytes = toBytes(key);
    if (bytes.length >= 1 && bytes.length <= MOST_BYTES)
        return bytes;
    throw new TypeError(`a key has 1 to ${MOST_BYTES} bytes, not ${bytes.length}`);
}
function toBytes(key) {
    checkKind(key);
    if (typeof key !== "string")
        return key;
    if (key.isWellFormed())
        return utf8.encode(key);
    const bytes = [];
    for (const character of key) {
        const code = character.codePointAt(0) ?? 0;
        if (code >= 0xdc80 && code <= 0xdcff)
            bytes.push(code - 0xdc00);
        else if (code >= 0xd800 && code <= 0xdfff) {
            throw new TypeError(`the key ${JSON.stringify(key)} has half of a character in it`);
        }
        else
            bytes.push(...utf8.encode(character));
    }
    return Uint8Array.from(bytes);
}
function checkKind(key) {
    if (typeof key === "string" || key instanceof Uint8Array)
        return;
    throw new TypeError(`a key is a text or a Uint8Array, not ${key === null ? "null" : typeof key}`);
}
function keyText(key) {
    checkKind(key);
    return typeof key === "string" ? key : toText(key);
}
function checkedText(key) {
    return isSimple(key) ? key : keyText(keyBytes(key));
}
function checkKey(key) {
    if (!isSimple(key))
        keyBytes(key);
}
function isSimple(key) {
    return typeof key === "string" && SIMPLE.test(key);
}
function toText(bytes) {
    let text = "";
    for (let at = 0; at < bytes.length;) {
        const length = characterLength(bytes[at] ?? 0);
        const character = decode(bytes.subarray(at, at + length));
        text += character ?? String.fromCharCode(0xdc00 + (bytes[at] ?? 0));
        at += character === undefined ? 1 : length;
    }
    return text;
}
function characterLength(lead) {
    if (lead < 0xc0)
        return 1;
    if (lead < 0xe0)
        return 2;
    return lead < 0xf0 ? 3 : 4;
}
function decode(bytes) {
    try {
        return strict.decode(bytes);
    }
    catch {
        return undefined;
    }
}
function keyPath(bucket, key) {
    if (isSimple(key))
        return `/v1/kv/${bucket}/${key.replaceAll(":", "%3A")}`;
    const path = percentEncode(keyBytes(key));
    const isShortened = path.split("/").some((part) => part === "" || part === "." || part === "..");
    return isShortened ? `/v1/kv64/${bucket}/${key64(key)}` : `/v1/kv/${bucket}/${path}`;
}
function key64(key) {
    return keyBytes(key).toBase64({ alphabet: "base64url", omitPadding: true });
}
function percentEncode(bytes) {
    let text = "";
    for (const byte of bytes) {
        const character = String.fromCharCode(byte);
        text += PLAIN.test(character)
            ? character
            : `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
    }
    return text;
}
function nameOf(bucket, key) {
    return `${bucket}/${keyText(key)}`;
}
