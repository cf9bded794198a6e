// The tries of one request: which nodes are next, how long to wait when all were asked, and when to give up. Nothing
// here does I/O, reads a clock or draws a random number.
import { Refused } from "../errors.js";
import { INDEX_BUILDING } from "./answer.js";
import { best } from "./nodes.js";
const FIRST_WAIT_MS = 50;
const LONGEST_WAIT_MS = 1_000;
/** Decides what a request does until it is answered. */
export class Tries {
    nodes;
    task;
    unasked;
    rounds = 0;
    retryAfterMs;
    /** The latest failure reason of each node. */
    reasons = new Map();
    untrusted = new Set();
    failure;
    constructor(nodes, task, requestId) {
        this.nodes = nodes;
        this.task = task;
        this.unasked = nodes;
        this.failure = { requestId };
    }
    /** Chooses the next step. `random` is from 0 to 1. */
    next(now, random) {
        if (this.untrusted.size === this.nodes.length && !this.task.isInDoubt)
            return this.distrust();
        if (!this.task.hasTimeAfter(0, now))
            return this.fail();
        if (this.task.failsFast && this.unasked.every((node) => node.isPaused(now))) {
            return this.fail("All nodes are paused");
        }
        if (this.unasked.length > 0)
            return { kind: "ask", nodes: best(this.unasked, now) };
        const waitMs = Math.min(FIRST_WAIT_MS * 2 ** this.rounds, LONGEST_WAIT_MS);
        const ms = (this.retryAfterMs ?? 0) + waitMs * (0.5 + random / 2);
        if (!this.task.hasTimeAfter(ms, now))
            return this.fail();
        this.rounds += 1;
        this.unasked = this.nodes;
        this.retryAfterMs = undefined;
        return { kind: "wait", ms };
    }
    /** Whether this node is still among those to ask next. */
    isNext(node, now) {
        return best(this.unasked, now).includes(node);
    }
    /** Whether another node is left that is not paused. */
    hasOtherThan(node, now) {
        return this.unasked.some((other) => other !== node && !other.isPaused(now));
    }
    /** Records a retryable error response. */
    refused({ retryAfterMs, failure }) {
        if (retryAfterMs !== undefined) {
            this.retryAfterMs = Math.min(retryAfterMs, this.retryAfterMs ?? retryAfterMs);
        }
        // A node that is busy must not hide that the index is being built.
        if (this.failure.code === INDEX_BUILDING)
            return;
        this.failure = { ...failure, requestId: failure.requestId ?? this.failure.requestId };
    }
    /** Leaves a node out until all others were asked. */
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
        return { kind: "fail", error: new Refused(message, { requestId: this.failure.requestId }) };
    }
    fail(usual = "All connections were busy") {
        const building = this.failure.code === INDEX_BUILDING ? "The index is being built. " : "";
        const reason = building + (this.allReasons() || usual);
        return { kind: "fail", error: this.task.outOfTime(reason, this.failure) };
    }
    allReasons() {
        // Often all nodes have the same reason.
        const nodes = new Map();
        for (const [{ url }, reason] of this.reasons) {
            nodes.set(reason, [...(nodes.get(reason) ?? []), url]);
        }
        return Array.from(nodes, ([reason, urls]) => `${urls.join(", ")}: ${reason}`).join("; ");
    }
}
