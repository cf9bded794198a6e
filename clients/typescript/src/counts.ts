// Adds up the pages of a count.

import { type Answer, describeForeign } from "./core/answer.js";
import { Refused } from "./errors.js";
import { parseJson } from "./seen.js";
import type { Transport } from "./transport.js";

/** A page of a count as nodes send it. */
interface SentCount {
  readonly count: number;
  readonly next?: string | null;
  readonly hint?: string;
}

/** Calls `sendPage` with each cursor. Its requests must have no `work`: a page takes from 1 ms to a second on a healthy node. */
export async function addUp(
  transport: Transport,
  sendPage: (cursor: string | null) => Promise<Answer>,
): Promise<number> {
  let total = 0;
  let cursor: string | null = null;
  do {
    const answer: Answer = await sendPage(cursor);
    const page = parseJson<SentCount | null>(answer);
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
