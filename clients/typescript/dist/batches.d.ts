import type { Answer } from "./core/answer.js";
import { type Key } from "./keys.js";
import { type Listed, type Reviver } from "./seen.js";
/** An operation on one key. */
export interface Operation {
    readonly key: string;
    /** The encoded operation. */
    readonly json: string;
}
/** The operations of one request. */
export interface Batch {
    readonly bucket: string;
    readonly operations: readonly Operation[];
    readonly isAtomic?: boolean;
}
/** The result of one operation. */
export interface Result {
    readonly status: number;
    readonly code?: string;
    readonly detail?: string;
    readonly hint?: string;
    readonly index?: string;
    readonly maybe_applied?: boolean;
    readonly retry_after?: number;
    readonly session?: string;
}
/** Encodes an operation as JSON. `fields` are additional members, already encoded. */
export declare function operation(method: "GET" | "PUT" | "POST" | "DELETE", bucket: string, key: Key, fields?: readonly string[]): Operation;
/**
 * Divides operations into requests. A repeated key starts a new request, so that the later write wins even if the
 * earlier one is retried.
 */
export declare function inRequests(operations: AsyncIterable<Operation>, isInSession: boolean): AsyncGenerator<readonly Operation[], void, undefined>;
/** Adds a session token to an operation. */
export declare function withToken({ key, json }: Operation, token: string): Operation;
/** The body of a request. */
export declare function bodyOf({ operations, isAtomic }: Batch): string;
/** Empty for a response that does not come from a node. */
export declare function resultsOf(answer: Answer, reviver?: Reviver): readonly (Result & Listed)[];
