"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.GatheredReads = void 0;
const promises_1 = require("node:timers/promises");
const errors_js_1 = require("../errors.js");
const keys_js_1 = require("../keys.js");
const failures_js_1 = require("./failures.js");
const MOST_KEYS = 100;
class GatheredReads {
    use;
    open;
    constructor(use) {
        this.use = use;
    }
    async read(keys) {
        const names = keys.map(keys_js_1.checkedText);
        if (!this.open || this.open.keys.size >= MOST_KEYS)
            this.open = this.begin();
        for (const name of names)
            this.open.keys.add(name);
        const results = await this.open.results;
        return names.map((name) => {
            const result = results.get(name) ?? new Error(`a batch has no result for ${name}`);
            if (result instanceof Error)
                throw result;
            return result;
        });
    }
    begin() {
        const keys = new Set();
        const close = () => {
            if (this.open?.keys === keys)
                this.open = undefined;
        };
        const send = (bucket) => {
            close();
            return readAll(bucket, [...keys]);
        };
        const sending = (0, promises_1.setImmediate)().then(() => this.use(send));
        return { keys, results: sending.finally(close) };
    }
}
exports.GatheredReads = GatheredReads;
async function readAll(bucket, keys) {
    const [only] = keys;
    if (only !== undefined && keys.length === 1)
        return new Map([[only, await bucket.get(only)]]);
    try {
        return byKey(await bucket.getMany(keys));
    }
    catch (error) {
        if (!(error instanceof errors_js_1.SomeFailed))
            throw error;
        const { done, errors } = error;
        if ((0, failures_js_1.isUnreachable)(error))
            throw [...errors.values()][0];
        return new Map([...byKey(done), ...errors]);
    }
}
function byKey(entries) {
    return new Map(entries.map((entry) => [entry.key, entry]));
}
