"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Tries = void 0;
const errors_js_1 = require("../errors.js");
const answer_js_1 = require("./answer.js");
const nodes_js_1 = require("./nodes.js");
const FIRST_WAIT_MS = 50;
const LONGEST_WAIT_MS = 1_000;
class Tries {
    nodes;
    task;
    unasked;
    rounds = 0;
    retryAfterMs;
    reasons = new Map();
    untrusted = new Set();
    failure;
    constructor(nodes, task, requestId) {
        this.nodes = nodes;
        this.task = task;
        this.unasked = nodes;
        this.failure = { requestId };
    }
    next(now, random) {
        if (this.untrusted.size === this.nodes.length && !this.task.isInDoubt)
            return this.distrust();
        if (!this.task.hasTimeAfter(0, now))
            return this.fail();
        if (this.task.failsFast && this.unasked.every((node) => node.isPaused(now))) {
            return this.fail("All nodes are paused");
        }
        if (this.unasked.length > 0)
            return { kind: "ask", nodes: (0, nodes_js_1.best)(this.unasked, now) };
        const waitMs = Math.min(FIRST_WAIT_MS * 2 ** this.rounds, LONGEST_WAIT_MS);
        const ms = (this.retryAfterMs ?? 0) + waitMs * (0.5 + random / 2);
        if (!this.task.hasTimeAfter(ms, now))
            return this.fail();
        this.rounds += 1;
        this.unasked = this.nodes;
        this.retryAfterMs = undefined;
        return { kind: "wait", ms };
    }
    isNext(node, now) {
        return (0, nodes_js_1.best)(this.unasked, now).includes(node);
    }
    hasOtherThan(node, now) {
        return this.unasked.some((other) => other !== node && !other.isPaused(now));
    }
    refused({ retryAfterMs, failure }) {
        if (retryAfterMs !== undefined) {
            this.retryAfterMs = Math.min(retryAfterMs, this.retryAfterMs ?? retryAfterMs);
        }
        if (this.failure.code === answer_js_1.INDEX_BUILDING)
            return;
        this.failure = { ...failure, requestId: failure.requestId ?? this.failure.requestId };
    }
    passOver(node, reason, isUntrusted = false) {
        if (isUntrusted)
            this.untrusted.add(node);
        else
            this.untrusted.delete(node);
        this.reasons.set(node, reason);
        this.unasked = this.unasked.filter((other) => other !== node);
    }
    distrust() {
        const message = `${this.task.label}: no node has a trusted certificate (${this.allReasons()}). Name the cluster's certificate authority in NODE_EXTRA_CA_CERTS, and use addresses that the certificates have`;
        return { kind: "fail", error: new errors_js_1.Refused(message, { requestId: this.failure.requestId }) };
    }
    fail(usual = "All connections were busy") {
        const building = this.failure.code === answer_js_1.INDEX_BUILDING ? "The index is being built. " : "";
        const reason = building + (this.allReasons() || usual);
        return { kind: "fail", error: this.task.outOfTime(reason, this.failure) };
    }
    allReasons() {
        const nodes = new Map();
        for (const [{ url }, reason] of this.reasons) {
            nodes.set(reason, [...(nodes.get(reason) ?? []), url]);
        }
        return Array.from(nodes, ([reason, urls]) => `${urls.join(", ")}: ${reason}`).join("; ");
    }
}
exports.Tries = Tries;
