"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.bytes = exports.text = void 0;
exports.json = json;
exports.bytesOf = bytesOf;
exports.isSame = isSame;
exports.messageOf = messageOf;
const json_js_1 = require("./json.js");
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
        return (0, json_js_1.readJson)(text);
    }
    catch (error) {
        if (error instanceof TypeError)
            throw error;
        throw new TypeError(`it is not JSON (${messageOf(error)}); db.text and db.bytes read others`);
    }
}
function json({ encode, decode } = {}) {
    return {
        contentType: "application/json",
        encode: (value) => (0, json_js_1.writeJson)(encode ? encode(value) : value),
        decode: (bytes) => (decode ? decode(decodeJson(bytes)) : decodeJson(bytes)),
        field: (encoded) => `"json":${String(encoded)}`,
    };
}
exports.text = {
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
exports.bytes = {
    contentType: "application/octet-stream",
    encode(value) {
        if (!(value instanceof Uint8Array)) {
            throw new TypeError(`a value of a bytes bucket is a Uint8Array, not ${describe(value)}`);
        }
        return new Uint8Array(value);
    },
    decode: (stored) => stored,
    field: (encoded) => `"value":"${encoded.toBase64()}"`,
};
function bytesOf(encoded) {
    return typeof encoded === "string" ? new TextEncoder().encode(encoded) : encoded;
}
function isSame(one, other) {
    if (typeof one === "string" || typeof other === "string")
        return one === other;
    return one.length === other.length && one.every((byte, index) => byte === other[index]);
}
function describe(value) {
    return value === null ? "null" : typeof value;
}
function messageOf(error) {
    return error instanceof Error ? error.message : String(error);
}
