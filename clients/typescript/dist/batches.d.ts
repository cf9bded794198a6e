import type { Answer } from "./core/answer.js";
import { type Key } from "./keys.js";
import { type Listed } from "./seen.js";
/** What is to be done with one key. */
export interface Operation {
    readonly key: string;
    /** As the request has it. */
    readonly json: string;
}
/** The operations of one request. */
export interface Batch {
    readonly bucket: string;
    readonly operations: readonly Operation[];
    readonly isAtomic?: boolean;
}
/** What a node says of one operation. */
export interface Result {
    readonly status: number;
    readonly code?: string;
    readonly detail?: string;
    readonly index?: string;
    readonly maybe_applied?: boolean;
    readonly retry_after?: number;
    readonly session?: string;
}
/** An operation in JSON. `fields` are those beside method, bucket and key, as JSON too. */
export declare function operation(method: "GET" | "PUT" | "POST" | "DELETE", bucket: string, key: Key, fields?: readonly string[]): Operation;
/**
 * Divides operations into requests. A key that comes twice goes in two: the later write has to win, however often the
 * earlier one is repeated.
 */
export declare function inRequests(operations: AsyncIterable<Operation>, isInSession: boolean): AsyncGenerator<readonly Operation[], void, undefined>;
/** Adds a session token to an operation. */
export declare function withToken({ key, json }: Operation, token: string): Operation;
/** The body of a request. */
export declare function bodyOf({ operations, isAtomic }: Batch): string;
/** Empty for a response that does not come from a node. */
export declare function resultsOf(answer: Answer): readonly (Result & Listed)[];
