import { Pace, type Work } from "./pace.js";
/** A logger, such as `console`. */
export interface Log {
    /** A node is paused, or a response has a hint. */
    warn?(message: string): void;
    /** A node is back. */
    info?(message: string): void;
    /** A request is sent again. */
    debug?(message: string): void;
}
/** The health of one node. */
export declare class Node {
    readonly url: string;
    private readonly log;
    /** Failures since the last response. Simultaneous failures count once. */
    private failures;
    private pausedUntil;
    private isBeingProbed;
    /** When the latest pause for slowness ends. No response ends it earlier. */
    private slowUntil;
    /** Requests that wait for changes don't count. */
    openCalls: number;
    readonly paces: Readonly<Record<Work, Pace>>;
    constructor(url: string, log: Log);
    /** Whether other nodes go first. */
    isPaused(now: number): boolean;
    /** Whether the pause after a failure is over, so that one call has to probe the node. */
    isToBeProbed(now: number): boolean;
    /** Other calls treat the node as paused until the probe ends. */
    beginProbe(): void;
    /** Ends the probe, whatever its outcome. */
    endProbe(): void;
    /** Records that a request sent at `began` got no connection or no response. */
    failed(began: number, now: number, reason: string): void;
    /** Records a response. */
    answered(): void;
    /** Pauses a node that reports that it is busy. */
    refused(now: number, pauseMs: number, reason: string): void;
    /** Pauses a node that stays slow. */
    lags(now: number, pauseMs: number): void;
    private pause;
    private warn;
}
/** All nodes of a client. Calls begin with each in turn. */
export declare class Nodes {
    private readonly all;
    private turn;
    constructor(all: readonly Node[]);
    /** Orders the nodes for a call. The turns of paused nodes are spread evenly over the others. */
    inTurn(now: number): readonly Node[];
    /** The time after which an attempt at this node is slow. Infinite if there is no node to compare it with. */
    patienceMs(node: Node, work: Work | undefined, now: number): number;
    /** Records the time of an attempt, and pauses a node that stays slow. */
    record(node: Node, work: Work, began: number, now: number, isSlow: boolean): void;
}
/** Returns the nodes to try next. Includes paused nodes only if there are no others. */
export declare function best(nodes: readonly Node[], now: number): readonly Node[];
