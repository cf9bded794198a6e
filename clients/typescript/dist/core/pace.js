// Tells a slow node from the others. `clients/behaviours/README.md` has the rules.
/** An attempt is slow if it takes this many times as long as at the fastest other node. */
const SLOW_FACTOR = 4;
/** No shorter attempt is slow. */
const LEAST_SLOW_MS = 75;
const FIRST_PAUSE_MS = 2_000;
const PAUSE_FACTOR = 4;
export const LONGEST_PAUSE_MS = 30_000;
/** The time after which an attempt is slow, if another node usually takes `usualMs`. */
export function patienceBeside(usualMs) {
    return Math.max(usualMs * SLOW_FACTOR, LEAST_SLOW_MS);
}
/** The speed of one node at one kind of work. */
export class Pace {
    /** A moving average of the attempts' times. */
    usualMs;
    /** The pause that the next slow attempt causes. `undefined` if the last attempt was not slow. */
    nextPauseMs;
    /** Earlier attempts don't count, so simultaneous ones count once. */
    countsFrom = 0;
    /** Records an attempt. Returns the node's pause from the second slow attempt in a row on. */
    record(began, now, isSlow) {
        const ms = now - began;
        this.usualMs = this.usualMs === undefined ? ms : (3 * this.usualMs + ms) / 4;
        if (began < this.countsFrom)
            return undefined;
        const pauseMs = this.nextPauseMs;
        this.nextPauseMs = undefined;
        if (!isSlow)
            return undefined;
        const longerMs = pauseMs === undefined ? FIRST_PAUSE_MS : pauseMs * PAUSE_FACTOR;
        this.nextPauseMs = Math.min(longerMs, LONGEST_PAUSE_MS);
        this.countsFrom = now;
        return pauseMs;
    }
}
