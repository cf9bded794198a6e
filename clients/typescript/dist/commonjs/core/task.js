"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Task = void 0;
const errors_js_1 = require("../errors.js");
const TRIES = 3;
const LEAST_SHARE = 0.02;
class Task {
    label;
    totalMs;
    signal;
    isInDoubt = false;
    tries = 0;
    failsFast = false;
    endsAt;
    constructor(label, totalMs, now, signal) {
        this.label = label;
        this.totalMs = totalMs;
        this.signal = signal;
        this.endsAt = now + totalMs;
    }
    extend(ms) {
        this.endsAt += ms;
    }
    remainingMs(now) {
        return this.endsAt - now;
    }
    hasTimeAfter(ms, now) {
        return this.remainingMs(now) - ms >= this.totalMs * LEAST_SHARE;
    }
    shareMs(now) {
        return Math.min(this.totalMs / TRIES, this.remainingMs(now));
    }
    isFairShare(shareMs) {
        return shareMs >= this.totalMs / TRIES / 2;
    }
    outOfTime(reason, failure) {
        if (this.isInDoubt) {
            const message = `${this.label} may have been done, or may still be. ${reason}`;
            return new errors_js_1.MaybeWritten(message, { ...failure, maybeApplied: true });
        }
        const message = `${this.label} was not possible within ${this.totalMs / 1_000} s. ${reason}`;
        return new errors_js_1.Unavailable(message, { ...failure, maybeApplied: false });
    }
    cancelled(requestId) {
        const reason = this.signal?.reason;
        if (!this.isInDoubt)
            return reason;
        const message = `${this.label} was cancelled, and may have been done, or may still be`;
        return new errors_js_1.MaybeWritten(message, { maybeApplied: true, requestId, cause: reason });
    }
}
exports.Task = Task;
