import type { Failure } from "../errors.js";
import type { AnswerHeaders } from "../world.js";
/** A response with its whole body. */
export interface Answer {
    readonly status: number;
    readonly headers: AnswerHeaders;
    readonly body: Uint8Array<ArrayBuffer>;
    /** Why the body could not be unpacked. It is then still packed, or empty if `fetch` has read it. */
    readonly fault?: string;
}
/** A node's problem document. */
export interface Problem {
    readonly code?: string;
    readonly detail?: string;
    readonly field?: string;
    readonly index?: string;
    readonly maybe_applied?: boolean;
    readonly request_id?: string;
}
/** A response that calls for a retry. */
export interface Refusal {
    readonly kind: "refusal";
    /** Whether the write may have been applied despite the error. */
    readonly isInDoubt: boolean;
    /** The `Retry-After`, in milliseconds. */
    readonly retryAfterMs: number | undefined;
    /** Whether the client should pause the node for that long. */
    readonly isBusy: boolean;
    readonly text: string;
    readonly failure: Failure;
}
/** The effect of a response on its call. */
export type Verdict = {
    readonly kind: "done";
} | Refusal | {
    readonly kind: "not-unique";
    readonly text: string;
    readonly failure: Failure;
    readonly index: string;
} | {
    readonly kind: "conflict" | "refused";
    readonly text: string;
    readonly failure: Failure;
};
export declare const NOT_UNIQUE = "not-unique";
export declare const HAS_SIBLINGS = "has-siblings";
export declare const INDEX_BUILDING = "index-building";
/** Whether the same request may succeed later, or at another node. */
export declare function isForNow(status: number): boolean;
/** Whether the request has succeeded. Siblings and a missing key count as success. */
export declare function isSuccess(answer: Answer): boolean;
/** Classifies a response. */
export declare function judge(answer: Answer): Verdict;
/** Classifies a response that is not a success. */
export declare function judgeError(answer: Answer): Exclude<Verdict, {
    kind: "done";
}>;
/** Whether the key has no value. Any other 404 comes from a proxy or a wrong address. */
export declare function isMissing({ status, headers }: Answer): boolean;
/** Whether stored data kept a write from being applied. Programs act on that, or write again. */
export declare function isAboutStoredData(answer: Answer): boolean;
/** The path of the `expect` or the bound that a 412 names. */
export declare function failedField(answer: Answer): string | undefined;
/** Parses `Retry-After`, if it is a number of seconds. */
export declare function retryAfterMs({ headers }: Answer): number | undefined;
/** Describes a response that does not come from Starling's API. */
export declare function describeForeign(answer: Answer): string;
