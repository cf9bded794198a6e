"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.addUp = addUp;
const answer_js_1 = require("./core/answer.js");
const errors_js_1 = require("./errors.js");
const seen_js_1 = require("./seen.js");
async function addUp(transport, sendPage) {
    let total = 0;
    let cursor = null;
    do {
        const answer = await sendPage(cursor);
        const page = (0, seen_js_1.parseJson)(answer);
        if (!page || !Number.isInteger(page.count) || page.count < 0) {
            const message = `the response has no count: ${(0, answer_js_1.describeForeign)(answer)}`;
            throw new errors_js_1.Refused(message, { status: answer.status });
        }
        transport.logHint(page);
        total += page.count;
        cursor = page.next ?? null;
    } while (cursor !== null);
    return total;
}
