"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.get = get;
const keys_js_1 = require("./keys.js");
const options_js_1 = require("./options.js");
const packing_js_1 = require("./packing.js");
const scope_js_1 = require("./scope.js");
const seen_js_1 = require("./seen.js");
async function get(scope, task, { key, options }) {
    const parameters = { ...(0, options_js_1.freshness)(options, scope.defaults), timeout: true };
    const path = (0, keys_js_1.keyPath)(scope.kind.bucket, key);
    const answer = await (0, scope_js_1.send)(scope, key, { method: "GET", path, parameters, work: "get" }, task);
    return (0, packing_js_1.unpacked)((0, seen_js_1.fromAnswer)((0, keys_js_1.keyText)(key), answer));
}
