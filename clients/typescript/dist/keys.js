// Keys are bytes. As text they are UTF-8, with a lone surrogate for each byte that is not (PEP 383), so that every
// key that was listed can be passed back.
import { shown } from "./options.js";
const BUCKET = /^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/;
const MOST_BYTES = 2_048;
const PLAIN = /[A-Za-z0-9\-._~/]/;
/** Most keys need no encoding. These are valid as they are, also in a path. */
const SIMPLE = /^[\w:~-][\w.:~-]{0,255}(?:\/[\w:~-][\w.:~-]{0,255}){0,6}$/;
const utf8 = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Throws unless this can be the name of a bucket. */
export function checkBucket(name) {
    checkName("a bucket", name);
}
/** Throws unless this can be the name of a bucket or an index. */
export function checkName(kind, name) {
    if (typeof name !== "string" || !BUCKET.test(name)) {
        throw new TypeError(`${kind} is named by 1 to 128 letters, digits, ".", "_" or "-", the first a letter or digit, not ${shown(name)}`);
    }
}
/** The bytes of a key. Throws a `TypeError` for an invalid key. */
export function keyBytes(key) {
    const bytes = toBytes(key);
    if (bytes.length >= 1 && bytes.length <= MOST_BYTES)
        return bytes;
    throw new TypeError(`a key has 1 to ${MOST_BYTES} bytes, not ${bytes.length}`);
}
/** The bytes of a key, or of the beginning of one. */
export function toBytes(key) {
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
/** The text that stands for a key. */
export function keyText(key) {
    checkKind(key);
    return typeof key === "string" ? key : toText(key);
}
/** The text with which a node names a key. Throws a `TypeError` for an invalid key. */
export function checkedText(key) {
    return isSimple(key) ? key : keyText(keyBytes(key));
}
/** Throws a `TypeError` for an invalid key. */
export function checkKey(key) {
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
/** The path of a key. Uses base64url if URL normalization would change the key. */
export function keyPath(bucket, key) {
    if (isSimple(key))
        return `/v1/kv/${bucket}/${key.replaceAll(":", "%3A")}`;
    const path = percentEncode(keyBytes(key));
    const isShortened = path.split("/").some((part) => part === "" || part === "." || part === "..");
    return isShortened ? `/v1/kv64/${bucket}/${key64(key)}` : `/v1/kv/${bucket}/${path}`;
}
/** Encodes a key in base64url, without padding. */
export function key64(key) {
    return keyBytes(key).toBase64({ alphabet: "base64url", omitPadding: true });
}
/** Encodes bytes for a path or a query parameter. */
export function percentEncode(bytes) {
    let text = "";
    for (const byte of bytes) {
        const character = String.fromCharCode(byte);
        text += PLAIN.test(character)
            ? character
            : `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
    }
    return text;
}
/** How a message names a key. */
export function nameOf(bucket, key) {
    return `${bucket}/${keyText(key)}`;
}
