// Adds up the pages of a count.
import { describeForeign } from "./core/answer.js";
import { Refused } from "./errors.js";
import { parseJson } from "./seen.js";
/** Calls `sendPage` with each cursor. Its requests must have no `work`: a page takes from 1 ms to a second on a healthy node. */
export async function addUp(transport, sendPage) {
    let total = 0;
    let cursor = null;
    do {
        const answer = await sendPage(cursor);
        const page = parseJson(answer);
        if (!page || !Number.isInteger(page.count) || page.count < 0) {
            const message = `the response has no count: ${describeForeign(answer)}`;
            throw new Refused(message, { status: answer.status });
        }
        transport.logHint(page);
        total += page.count;
        cursor = page.next ?? null;
    } while (cursor !== null);
    return total;
}
