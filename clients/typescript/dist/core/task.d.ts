import { type Failure, type StarlingError } from "../errors.js";
/** One call of a user: one request, or several such as those of `update`. */
export declare class Task {
    /** Describes the call in messages: `PUT carts/ada`. */
    readonly label: string;
    private readonly totalMs;
    readonly signal?: AbortSignal | undefined;
    /** Whether a write may have been done though no answer says so. */
    isInDoubt: boolean;
    /** How often its requests were sent. Probes of nodes don't count. */
    tries: number;
    /** Whether it asks only the nodes that are not paused, and each of them once. */
    failsFast: boolean;
    private endsAt;
    constructor(
    /** Describes the call in messages: `PUT carts/ada`. */
    label: string, totalMs: number, now: number, signal?: AbortSignal | undefined);
    /** Adds time that should not count towards the timeout. */
    extend(ms: number): void;
    remainingMs(now: number): number;
    /** Whether an attempt still fits after waiting `ms`. */
    hasTimeAfter(ms: number, now: number): boolean;
    /** The time of the next try, without the time for which it waits for a change. */
    shareMs(now: number): number;
    /** Whether a node could be expected to answer in this time: the end of the call cuts the last try short. */
    isFairShare(shareMs: number): boolean;
    /** The error for a call whose time is up. */
    outOfTime(reason: string, failure: Failure): StarlingError;
    /** Returns the error for a call that its user has aborted. */
    cancelled(requestId: string | undefined): unknown;
}
