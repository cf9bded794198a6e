"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.parseNodes = parseNodes;
const options_js_1 = require("./options.js");
function parseNodes(nodes) {
    const texts = typeof nodes === "string" ? nodes.split(",") : [nodes].flat();
    const urls = texts.map((text) => {
        if (typeof text !== "string")
            throw wrong(text);
        return parseNode(text.trim());
    });
    return [...new Set(urls)];
}
function parseNode(text) {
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
    return url.origin + url.pathname.replace(/\/+$/, "");
}
function wrong(text) {
    return new TypeError(`${(0, options_js_1.shown)(text)} is not a node's address: write it as in new Client("http://localhost:7070", { token })`);
}
