// The tries of one request: which nodes are next, how long to wait when all were asked, and when to give up. Nothing
// here does I/O, reads a clock or draws a random number.

import { type Failure, Refused, type StarlingError } from "../errors.js";
import { INDEX_BUILDING, type Refusal } from "./answer.js";
import { best, type Node } from "./nodes.js";
import type { Task } from "./task.js";

const FIRST_WAIT_MS = 50;
const LONGEST_WAIT_MS = 1_000;

/** The next action of a request. */
export type Step =
  | { readonly kind: "ask"; readonly nodes: readonly Node[] }
  | { readonly kind: "wait"; readonly ms: number }
  | { readonly kind: "fail"; readonly error: StarlingError };

/** Decides what a request does until it is answered. */
export class Tries {
  private unasked: readonly Node[];
  private rounds = 0;
  private retryAfterMs: number | undefined;
  /** The latest failure reason of each node. */
  private readonly reasons = new Map<Node, string>();
  private readonly untrusted = new Set<Node>();
  private failure: Failure;

  constructor(
    private readonly nodes: readonly Node[],
    private readonly task: Task,
    requestId: string | undefined,
  ) {
    this.unasked = nodes;
    this.failure = { requestId };
  }

  /** Chooses the next step. `random` is from 0 to 1. */
  next(now: number, random: number): Step {
    if (this.untrusted.size === this.nodes.length && !this.task.isInDoubt) return this.distrust();
    if (!this.task.hasTimeAfter(0, now)) return this.fail();
    if (this.task.failsFast && this.unasked.every((node) => node.isPaused(now))) {
      return this.fail("All nodes are paused");
    }
    if (this.unasked.length > 0) return { kind: "ask", nodes: best(this.unasked, now) };
    const waitMs = Math.min(FIRST_WAIT_MS * 2 ** this.rounds, LONGEST_WAIT_MS);
    const ms = (this.retryAfterMs ?? 0) + waitMs * (0.5 + random / 2);
    if (!this.task.hasTimeAfter(ms, now)) return this.fail();
    this.rounds += 1;
    this.unasked = this.nodes;
    this.retryAfterMs = undefined;
    return { kind: "wait", ms };
  }

  /** Whether this node is still among those to ask next. */
  isNext(node: Node, now: number): boolean {
    return best(this.unasked, now).includes(node);
  }

  /** Whether another node is left that is not paused. */
  hasOtherThan(node: Node, now: number): boolean {
    return this.unasked.some((other) => other !== node && !other.isPaused(now));
  }

  /** Records a retryable error response. */
  refused({ retryAfterMs, failure }: Refusal): void {
    if (retryAfterMs !== undefined) {
      this.retryAfterMs = Math.min(retryAfterMs, this.retryAfterMs ?? retryAfterMs);
    }
    // A node that is busy must not hide that the index is being built.
    if (this.failure.code === INDEX_BUILDING) return;
    this.failure = { ...failure, requestId: failure.requestId ?? this.failure.requestId };
  }

  /** Leaves a node out until all others were asked. */
  passOver(node: Node, reason: string, isUntrusted = false): void {
    if (isUntrusted) this.untrusted.add(node);
    else this.untrusted.delete(node);
    this.reasons.set(node, reason);
    this.unasked = this.unasked.filter((other) => other !== node);
  }

  private distrust(): Step {
    const message = `${this.task.label}: no node has a trusted certificate (${this.allReasons()}). Name the cluster's certificate authority in NODE_EXTRA_CA_CERTS, and use addresses that the certificates have`;
    return { kind: "fail", error: new Refused(message, { requestId: this.failure.requestId }) };
  }

  private fail(usual = "All connections were busy"): Step {
    const building = this.failure.code === INDEX_BUILDING ? "The index is being built. " : "";
    const reason = building + (this.allReasons() || usual);
    return { kind: "fail", error: this.task.outOfTime(reason, this.failure) };
  }

  private allReasons(): string {
    // Often all nodes have the same reason.
    const nodes = new Map<string, string[]>();
    for (const [{ url }, reason] of this.reasons) {
      nodes.set(reason, [...(nodes.get(reason) ?? []), url]);
    }
    return Array.from(nodes, ([reason, urls]) => `${urls.join(", ")}: ${reason}`).join("; ");
  }
}
