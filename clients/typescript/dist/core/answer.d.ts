import type { Failure } from "../errors.js";
import type { AnswerHeaders } from "../world.js";
/** An answer, read to its end. */
export interface Answer {
    readonly status: number;
    readonly headers: AnswerHeaders;
    readonly body: Uint8Array<ArrayBuffer>;
}
/** What a node says of a failure. */
export interface Problem {
    readonly code?: string;
    readonly detail?: string;
    readonly index?: string;
    readonly maybe_applied?: boolean;
    readonly request_id?: string;
}
/** An answer to be tried again after. */
export interface Refusal {
    readonly kind: "refusal";
    /** Whether the write may have been done all the same. */
    readonly isInDoubt: boolean;
    /** The `Retry-After`, in milliseconds. */
    readonly retryAfterMs: number | undefined;
    /** Whether the node wants to be left alone for that long. */
    readonly isBusy: boolean;
    readonly text: string;
    readonly failure: Failure;
}
/** What becomes of the call. */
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
export declare const INDEX_BUILDING = "index-building";
/** Whether the same request may succeed later, or at another node. */
export declare function isForNow(status: number): boolean;
/** Says what an answer means. */
export declare function judge(answer: Answer): Verdict;
/** Whether the key has no value. Any other 404 comes from something between, or is a wrong address. */
export declare function isMissing({ status, headers }: Answer): boolean;
/** What `Retry-After` asks for, if it is a number of seconds. */
export declare function retryAfterMs({ headers }: Answer): number | undefined;
/** Says of an answer that is none of Starling's API what is known of it. */
export declare function describeForeign(answer: Answer): string;
