import type { CallOptions } from "./options.js";
import { type Origin } from "./scope.js";
/** The optional parts of a request. */
export interface RequestOptions extends Omit<CallOptions, "consistency"> {
    /** The body, as JSON. */
    readonly json?: unknown;
    /** The body, as it is. */
    readonly body?: string | Uint8Array<ArrayBuffer> | undefined;
    readonly headers?: Readonly<Record<string, string>> | undefined;
}
/** Sends any request, and returns a `fetch` response. */
export declare function request(origin: Origin, method: string, path: string, options: RequestOptions): Promise<Response>;
