// Sends the reads of one turn of the event loop as one batch. No timer runs, so a lone read does not wait for others.
// Fake timers of test runners replace the global function.
import { setImmediate } from "node:timers/promises";
import { SomeFailed } from "../errors.js";
import { checkedText } from "../keys.js";
import { isUnreachable } from "./failures.js";
/** A larger batch saves little more, and all its keys wait for the slowest one. */
const MOST_KEYS = 100;
/** The reads of one bucket. Reads of the same key in one batch share their entry. */
export class GatheredReads {
    use;
    open;
    constructor(use) {
        this.use = use;
    }
    /** Reads a few keys in one request. */
    async read(keys) {
        // An invalid key throws here, and so does not fail the other reads.
        const names = keys.map(checkedText);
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
        const sending = setImmediate().then(() => this.use(send));
        // The batch may be refused before it is sent.
        return { keys, results: sending.finally(close) };
    }
}
async function readAll(bucket, keys) {
    const [only] = keys;
    if (only !== undefined && keys.length === 1)
        return new Map([[only, await bucket.get(only)]]);
    try {
        return byKey(await bucket.getMany(keys));
    }
    catch (error) {
        if (!(error instanceof SomeFailed))
            throw error;
        const { done, errors } = error;
        if (isUnreachable(error))
            throw [...errors.values()][0];
        return new Map([...byKey(done), ...errors]);
    }
}
function byKey(entries) {
    return new Map(entries.map((entry) => [entry.key, entry]));
}
