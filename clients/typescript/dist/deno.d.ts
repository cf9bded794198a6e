import type { FetchAnswer, FetchInit } from "./world.js";
/** The request has certainly not reached its node. */
export declare class Unsent extends Error {
}
/** Sends a write at most once. Throws `Unsent` if there was no connection. */
export declare function fetchInDeno(url: string, init: FetchInit): Promise<FetchAnswer>;
