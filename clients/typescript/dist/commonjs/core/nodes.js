"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Nodes = exports.Node = void 0;
exports.best = best;
const pace_js_1 = require("./pace.js");
const FIRST_PAUSE_MS = 1_000;
class Node {
    url;
    log;
    failures = 0;
    pausedUntil = 0;
    isBeingProbed = false;
    slowUntil = 0;
    openCalls = 0;
    paces = {
        get: new pace_js_1.Pace(),
        write: new pace_js_1.Pace(),
        getMany: new pace_js_1.Pace(),
        writeMany: new pace_js_1.Pace(),
        list: new pace_js_1.Pace(),
    };
    constructor(url, log) {
        this.url = url;
        this.log = log;
    }
    isPaused(now) {
        return now < this.pausedUntil || now < this.slowUntil || this.isBeingProbed;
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
        const pauseMs = Math.min(FIRST_PAUSE_MS * 2 ** (this.failures - 1), pace_js_1.LONGEST_PAUSE_MS);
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
    lags(now, pauseMs) {
        this.slowUntil = now + pauseMs;
        this.warn(pauseMs, "it is much slower than the others");
    }
    pause(now, pauseMs, reason) {
        const wasPaused = this.isPaused(now);
        this.pausedUntil = now + pauseMs;
        if (!wasPaused)
            this.warn(pauseMs, reason);
    }
    warn(pauseMs, reason) {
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
    patienceMs(node, work, now) {
        let leastMs = Number.POSITIVE_INFINITY;
        for (const other of this.all) {
            const usualMs = work && other.paces[work].usualMs;
            if (usualMs === undefined || other === node || other.isPaused(now))
                continue;
            leastMs = Math.min(leastMs, usualMs);
        }
        return (0, pace_js_1.patienceBeside)(leastMs);
    }
    record(node, work, began, now, isSlow) {
        const pauseMs = node.paces[work].record(began, now, isSlow);
        if (pauseMs === undefined || node.isPaused(now))
            return;
        const paused = this.all.filter((other) => other.isPaused(now)).length;
        if (2 * (paused + 1) <= this.all.length)
            node.lags(now, pauseMs);
    }
}
exports.Nodes = Nodes;
function best(nodes, now) {
    const ready = nodes.filter((node) => !node.isPaused(now));
    return ready.length > 0 ? ready : nodes;
}
