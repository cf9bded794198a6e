export declare const LONGEST_PAUSE_MS = 30000;
/** Requests whose times can be compared. */
export type Work = "get" | "write" | "getMany" | "writeMany" | "list";
/** The time after which an attempt is slow, if another node usually takes `usualMs`. */
export declare function patienceBeside(usualMs: number): number;
/** The speed of one node at one kind of work. */
export declare class Pace {
    /** A moving average of the attempts' times. */
    usualMs: number | undefined;
    /** The pause that the next slow attempt causes. `undefined` if the last attempt was not slow. */
    private nextPauseMs;
    /** Earlier attempts don't count, so simultaneous ones count once. */
    private countsFrom;
    /** Records an attempt. Returns the node's pause from the second slow attempt in a row on. */
    record(began: number, now: number, isSlow: boolean): number | undefined;
}
