"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Unsent = void 0;
exports.fetchInDeno = fetchInDeno;
const codec_js_1 = require("./values/codec.js");
class Unsent extends Error {
}
exports.Unsent = Unsent;
const UNCONNECTED = /^error sending request for url \(\S+\): client error \(Connect\)/;
async function fetchInDeno(url, init) {
    if (init.method === "GET" || init.method === "HEAD")
        return fetch(url, init);
    const bytes = (0, codec_js_1.bytesOf)(init.body ?? "");
    const headers = new Headers(init.headers);
    if (typeof init.body === "string" && !headers.has("Content-Type")) {
        headers.set("Content-Type", "text/plain;charset=UTF-8");
    }
    try {
        return await fetch(url, { ...init, headers, body: new Blob([bytes]).stream() });
    }
    catch (error) {
        throw UNCONNECTED.test((0, codec_js_1.messageOf)(error)) ? new Unsent((0, codec_js_1.messageOf)(error)) : error;
    }
}
