import { type Key } from "./keys.js";
/** What is to be done with one key. */
export interface Operation {
    readonly key: string;
    /** As the request has it. */
    readonly json: string;
}
/** What a node says of one operation. */
export interface Result {
    readonly status: number;
    readonly code?: string;
    readonly detail?: string;
    readonly index?: string;
    readonly maybe_applied?: boolean;
    readonly retry_after?: number;
}
/** An operation in JSON. `fields` are those beside method, bucket and key, as JSON too. */
export declare function operation(method: "GET" | "PUT" | "POST" | "DELETE", bucket: string, key: Key, fields?: readonly string[]): Operation;
/**
 * Divides operations into requests. A key that comes twice goes in two: the later write has to win, however often the
 * earlier one is repeated.
 */
export declare function inRequests(operations: AsyncIterable<Operation>): AsyncGenerator<readonly Operation[], void, undefined>;
/** The body of a request. */
export declare function bodyOf(operations: readonly Operation[]): string;
