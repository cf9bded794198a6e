// The value formats of buckets.
import { readJson, writeJson } from "./json.js";
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
function decodeText(bytes) {
    try {
        return utf8.decode(bytes);
    }
    catch {
        throw new TypeError("it is not UTF-8; db.bytes reads any value");
    }
}
function decodeJson(bytes) {
    const text = decodeText(bytes);
    try {
        return readJson(text);
    }
    catch (error) {
        if (error instanceof TypeError)
            throw error;
        throw new TypeError(`it is not JSON (${messageOf(error)}); db.text and db.bytes read others`);
    }
}
/** A codec for JSON. */
export function json({ encode, decode } = {}) {
    return {
        contentType: "application/json",
        encode: (value) => writeJson(encode ? encode(value) : value),
        decode: (bytes) => (decode ? decode(decodeJson(bytes)) : decodeJson(bytes)),
        field: (encoded) => `"json":${String(encoded)}`,
    };
}
/** A codec for texts. */
export const text = {
    contentType: "text/plain; charset=utf-8",
    encode(value) {
        if (typeof value !== "string") {
            throw new TypeError(`a value of a text bucket is a string, not ${describe(value)}`);
        }
        if (!value.isWellFormed())
            throw new TypeError("the text has half of a character in it");
        return value;
    },
    decode: decodeText,
    field: (encoded) => `"text":${JSON.stringify(encoded)}`,
};
/** A codec for bytes. */
export const bytes = {
    contentType: "application/octet-stream",
    encode(value) {
        if (!(value instanceof Uint8Array)) {
            throw new TypeError(`a value of a bytes bucket is a Uint8Array, not ${describe(value)}`);
        }
        // Copy the array, so that later changes don't affect the request.
        return new Uint8Array(value);
    },
    decode: (stored) => stored,
    field: (encoded) => `"value":"${encoded.toBase64()}"`,
};
/** The bytes of a value as it is stored. */
export function bytesOf(encoded) {
    return typeof encoded === "string" ? new TextEncoder().encode(encoded) : encoded;
}
/** Whether two values are stored alike. */
export function isSame(one, other) {
    if (typeof one === "string" || typeof other === "string")
        return one === other;
    return one.length === other.length && one.every((byte, index) => byte === other[index]);
}
function describe(value) {
    return value === null ? "null" : typeof value;
}
/** The text of anything that was thrown. */
export function messageOf(error) {
    return error instanceof Error ? error.message : String(error);
}
