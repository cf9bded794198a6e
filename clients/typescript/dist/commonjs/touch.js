"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.touch = touch;
const attributes_js_1 = require("./attributes.js");
const answer_js_1 = require("./core/answer.js");
const entry_js_1 = require("./entry.js");
const errors_js_1 = require("./errors.js");
const reading_js_1 = require("./reading.js");
const scope_js_1 = require("./scope.js");
const update_js_1 = require("./update.js");
const writing_js_1 = require("./writing.js");
async function touch(scope, task, what) {
    for (let lost = 0;; lost += 1) {
        try {
            return (await (0, writing_js_1.write)(scope, task, { ...what, method: "PATCH" })).status !== 404;
        }
        catch (error) {
            if (!(error instanceof errors_js_1.Refused && error.code === answer_js_1.HAS_SIBLINGS))
                throw error;
        }
        try {
            return await merge(scope, task, what);
        }
        catch (error) {
            if (!(error instanceof errors_js_1.Conflict) || what.condition)
                throw error;
            await (0, update_js_1.afterLoss)(scope.transport, task, lost, error);
        }
    }
}
async function merge(scope, task, { key, condition, options }) {
    const entry = (0, entry_js_1.read)(scope.kind, await (0, reading_js_1.get)(scope, task, { key, options }));
    if (!entry.exists)
        return false;
    const value = (0, scope_js_1.encode)(scope.kind, key, entry.value);
    const only = condition ?? (0, writing_js_1.unchanged)(entry);
    const attributes = (0, attributes_js_1.toStore)(entry, scope.kind.codec.contentType);
    await (0, writing_js_1.write)(scope, task, { method: "PUT", key, value, attributes, condition: only, options });
    return true;
}
