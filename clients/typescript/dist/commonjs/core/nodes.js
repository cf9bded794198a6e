"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Nodes = exports.Node = void 0;
exports.best = best;
const FIRST_PAUSE_MS = 1_000;
const LONGEST_PAUSE_MS = 30_000;
class Node {
    url;
    log;
    failures = 0;
    pausedUntil = 0;
    isBeingProbed = false;
    constructor(url, log) {
        this.url = url;
        this.log = log;
    }
    isPaused(now) {
        return now < this.pausedUntil || this.isBeingProbed;
    }
    isToBeProbed(now) {
        return this.failures > 0 && !this.isPaused(now);
    }
    beginProbe() {
        this.isBeingProbed = true;
    }
    endProbe() {
        this.isBeingProbed = false;
    }
    failed(began, now, reason) {
        if (began < this.pausedUntil)
            return;
        this.failures += 1;
        const pauseMs = Math.min(FIRST_PAUSE_MS * 2 ** (this.failures - 1), LONGEST_PAUSE_MS);
        this.pause(now, pauseMs, reason);
    }
    answered() {
        if (this.failures === 0)
            return;
        this.log.info?.(`starling: ${this.url} is back`);
        this.failures = 0;
        this.pausedUntil = 0;
    }
    refused(now, pauseMs, reason) {
        if (now + pauseMs > this.pausedUntil)
            this.pause(now, pauseMs, reason);
    }
    pause(now, pauseMs, reason) {
        const wasPaused = this.isPaused(now);
        this.pausedUntil = now + pauseMs;
        if (wasPaused)
            return;
        this.log.warn?.(`starling: ${this.url} is paused for ${pauseMs / 1_000} s: ${reason}`);
    }
}
exports.Node = Node;
class Nodes {
    all;
    turn = 0;
    constructor(all) {
        this.all = all;
    }
    inTurn(now) {
        const paused = this.all.filter((node) => node.isPaused(now));
        const ready = this.all.filter((node) => !node.isPaused(now));
        const first = this.turn % (ready.length || 1);
        this.turn += 1;
        return [...ready.slice(first), ...ready.slice(0, first), ...paused];
    }
}
exports.Nodes = Nodes;
function best(nodes, now) {
    const ready = nodes.filter((node) => !node.isPaused(now));
    return ready.length > 0 ? ready : nodes;
}
