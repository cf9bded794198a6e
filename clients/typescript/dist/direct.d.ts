import type { Answer } from "./core/answer.js";
import type { FetchInit } from "./world.js";
/** A request without its URL. */
export type Outgoing = Pick<FetchInit, "method" | "headers" | "body">;
/** Sends a request, and reads the whole response. It gives `onAbort` a function that ends the request. */
export type Direct = (url: string, outgoing: Outgoing, onAbort: (abort: () => void) => void) => Promise<Answer>;
/** Returns a function that gives the direct way while the program has left `fetch` as Node.js made it. */
export declare function directWay(): () => Direct | undefined;
