import { type Answer } from "./core/answer.js";
import type { Transport } from "./transport.js";
/** Calls `sendPage` with each cursor. Its requests must have no `work`: a page takes from 1 ms to a second on a healthy node. */
export declare function addUp(transport: Transport, sendPage: (cursor: string | null) => Promise<Answer>): Promise<number>;
