"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.isUnreachable = isUnreachable;
exports.isOutage = isOutage;
exports.retryFailedCondition = retryFailedCondition;
exports.isUndeclared = isUndeclared;
exports.isTooLarge = isTooLarge;
const errors_js_1 = require("../errors.js");
function isUnreachable(error) {
    if (error instanceof errors_js_1.SomeFailed) {
        return error.done.length === 0 && error.errors.values().every(isUnreachable);
    }
    return (error instanceof errors_js_1.Unavailable || (error instanceof errors_js_1.MaybeWritten && !retryFailedCondition(error)));
}
function isOutage(error) {
    if (error instanceof errors_js_1.SomeFailed)
        return error.errors.values().every(isUnreachable);
    return isUnreachable(error);
}
function retryFailedCondition(error) {
    return error instanceof errors_js_1.MaybeWritten && (error.status === 412 || error.status === 404);
}
function isUndeclared(error) {
    if (error instanceof errors_js_1.SomeFailed)
        return error.errors.values().some(isUndeclared);
    return error instanceof errors_js_1.Refused && error.code === "bucket-undeclared";
}
function isTooLarge(error) {
    return error instanceof errors_js_1.Refused && error.status === 413;
}
