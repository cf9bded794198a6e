"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Pace = exports.LONGEST_PAUSE_MS = void 0;
exports.patienceBeside = patienceBeside;
const SLOW_FACTOR = 4;
const LEAST_SLOW_MS = 75;
const FIRST_PAUSE_MS = 2_000;
const PAUSE_FACTOR = 4;
exports.LONGEST_PAUSE_MS = 30_000;
function patienceBeside(usualMs) {
    return Math.max(usualMs * SLOW_FACTOR, LEAST_SLOW_MS);
}
class Pace {
    usualMs;
    nextPauseMs;
    countsFrom = 0;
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
        this.nextPauseMs = Math.min(longerMs, exports.LONGEST_PAUSE_MS);
        this.countsFrom = now;
        return pauseMs;
    }
}
exports.Pace = Pace;
