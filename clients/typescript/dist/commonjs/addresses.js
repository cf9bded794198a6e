"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.parseNodes = parseNodes;
const options_js_1 = require("./options.js");
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;
function parseNodes(nodes, { hasToken = false } = {}) {
    const texts = typeof nodes === "string" ? nodes.split(",") : [nodes].flat();
    const urls = texts.map((text) => {
        if (typeof text !== "string")
            throw wrong(text);
        return parseNode(text.trim(), hasToken);
    });
    return [...new Set(urls)];
}
function parseNode(text, hasToken) {
    let url;
    try {
        url = new URL(text, globalThis.location?.href);
    }
    catch {
        throw wrong(text);
    }
    if (text === "" || !/^https?:$/.test(url.protocol))
        throw wrong(text);
    if (url.username || url.password || url.search || url.hash) {
        throw new TypeError("the address of a node has no user, query or fragment; a token is an option");
    }
    const node = url.origin + url.pathname.replace(/\/+$/, "");
    const isPlainByDefault = url.protocol === "http:" && !/^http:\/\//i.test(text);
    if (hasToken && isPlainByDefault && !LOOPBACK.test(url.hostname)) {
        throw new TypeError(`the token would travel unencrypted to ${(0, options_js_1.shown)(text)}: use https, or write the address out as ${node}`);
    }
    return node;
}
function wrong(text) {
    const remedy = typeof text === "string"
        ? "write https://HOST:PORT, or http://HOST:PORT to send data and tokens unencrypted"
        : 'write it as in new Client("http://localhost:7070", { token })';
    return new TypeError(`${(0, options_js_1.shown)(text)} is not a node's address: ${remedy}`);
}
