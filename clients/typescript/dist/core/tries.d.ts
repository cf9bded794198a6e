import { type StarlingError } from "../errors.js";
import { type Refusal } from "./answer.js";
import { type Node } from "./nodes.js";
import type { Task } from "./task.js";
/** The next action of a request. */
export type Step = {
    readonly kind: "ask";
    readonly nodes: readonly Node[];
} | {
    readonly kind: "wait";
    readonly ms: number;
} | {
    readonly kind: "fail";
    readonly error: StarlingError;
};
/** Decides what a request does until it is answered. */
export declare class Tries {
    private readonly nodes;
    private readonly task;
    private unasked;
    private rounds;
    private retryAfterMs;
    /** The latest failure reason of each node. */
    private readonly reasons;
    private readonly untrusted;
    private failure;
    constructor(nodes: readonly Node[], task: Task, requestId: string | undefined);
    /** Chooses the next step. `random` is from 0 to 1. */
    next(now: number, random: number): Step;
    /** Whether this node is still among those to ask next. */
    isNext(node: Node, now: number): boolean;
    /** Whether another node is left that is not paused. */
    hasOtherThan(node: Node, now: number): boolean;
    /** Records a retryable error response. */
    refused({ retryAfterMs, failure }: Refusal): void;
    /** Leaves a node out until all others were asked. */
    passOver(node: Node, reason: string, isUntrusted?: boolean): void;
    private distrust;
    private fail;
    private allReasons;
}
