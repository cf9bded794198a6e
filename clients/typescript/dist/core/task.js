// The state of one call across its retries: the deadline, and whether a write is in doubt.
import { MaybeWritten, Unavailable } from "../errors.js";
const TRIES = 3;
/** No attempt starts with less than this share left. It would probably time out, and leave a write in doubt. */
const LEAST_SHARE = 0.02;
/** One call of a user: one request, or several such as those of `update`. */
export class Task {
    label;
    totalMs;
    signal;
    /** Whether a write may have been done though no answer says so. */
    isInDoubt = false;
    /** How often its requests were sent. Probes of nodes don't count. */
    tries = 0;
    /** Whether it asks only the nodes that are not paused, and each of them once. */
    failsFast = false;
    endsAt;
    constructor(
    /** Describes the call in messages: `PUT carts/ada`. */
    label, totalMs, now, signal) {
        this.label = label;
        this.totalMs = totalMs;
        this.signal = signal;
        this.endsAt = now + totalMs;
    }
    /** Adds time that should not count towards the timeout. */
    extend(ms) {
        this.endsAt += ms;
    }
    remainingMs(now) {
        return this.endsAt - now;
    }
    /** Whether an attempt still fits after waiting `ms`. */
    hasTimeAfter(ms, now) {
        return this.remainingMs(now) - ms >= this.totalMs * LEAST_SHARE;
    }
    /** The time of the next try, without the time for which it waits for a change. */
    shareMs(now) {
        return Math.min(this.totalMs / TRIES, this.remainingMs(now));
    }
    /** Whether a node could be expected to answer in this time: the end of the call cuts the last try short. */
    isFairShare(shareMs) {
        return shareMs >= this.totalMs / TRIES / 2;
    }
    /** The error for a call whose time is up. */
    outOfTime(reason, failure) {
        if (this.isInDoubt) {
            const message = `${this.label} may have been done, or may still be. ${reason}`;
            return new MaybeWritten(message, { ...failure, maybeApplied: true });
        }
        const message = `${this.label} was not possible within ${this.totalMs / 1_000} s. ${reason}`;
        return new Unavailable(message, { ...failure, maybeApplied: false });
    }
    /** Returns the error for a call that its user has aborted. */
    cancelled(requestId) {
        const reason = this.signal?.reason;
        if (!this.isInDoubt)
            return reason;
        const message = `${this.label} was cancelled, and may have been done, or may still be`;
        return new MaybeWritten(message, { maybeApplied: true, requestId, cause: reason });
    }
}
