// Chooses the order of the nodes. A failed node is paused, and then probed before it gets another call. A slow node is
// paused too. Nothing here does I/O or reads a clock.

import { LONGEST_PAUSE_MS, Pace, patienceBeside, type Work } from "./pace.js";

const FIRST_PAUSE_MS = 1_000;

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
export class Node {
  /** Failures since the last response. Simultaneous failures count once. */
  private failures = 0;
  private pausedUntil = 0;
  private isBeingProbed = false;
  /** When the latest pause for slowness ends. No response ends it earlier. */
  private slowUntil = 0;
  /** Requests that wait for changes don't count. */
  openCalls = 0;
  readonly paces: Readonly<Record<Work, Pace>> = {
    get: new Pace(),
    write: new Pace(),
    getMany: new Pace(),
    writeMany: new Pace(),
    list: new Pace(),
  };

  constructor(
    readonly url: string,
    private readonly log: Log,
  ) {}

  /** Whether other nodes go first. */
  isPaused(now: number): boolean {
    return now < this.pausedUntil || now < this.slowUntil || this.isBeingProbed;
  }

  /** Whether the pause after a failure is over, so that one call has to probe the node. */
  isToBeProbed(now: number): boolean {
    return this.failures > 0 && !this.isPaused(now);
  }

  /** Other calls treat the node as paused until the probe ends. */
  beginProbe(): void {
    this.isBeingProbed = true;
  }

  /** Ends the probe, whatever its outcome. */
  endProbe(): void {
    this.isBeingProbed = false;
  }

  /** Records that a request sent at `began` got no connection or no response. */
  failed(began: number, now: number, reason: string): void {
    // Ignore requests sent before the end of the pause, so that simultaneous failures count once.
    if (began < this.pausedUntil) return;
    this.failures += 1;
    const pauseMs = Math.min(FIRST_PAUSE_MS * 2 ** (this.failures - 1), LONGEST_PAUSE_MS);
    this.pause(now, pauseMs, reason);
  }

  /** Records a response. */
  answered(): void {
    // A response to another call does not end a pause that the node has requested.
    if (this.failures === 0) return;
    this.log.info?.(`starling: ${this.url} is back`);
    this.failures = 0;
    this.pausedUntil = 0;
  }

  /** Pauses a node that reports that it is busy. */
  refused(now: number, pauseMs: number, reason: string): void {
    if (now + pauseMs > this.pausedUntil) this.pause(now, pauseMs, reason);
  }

  /** Pauses a node that stays slow. */
  lags(now: number, pauseMs: number): void {
    this.slowUntil = now + pauseMs;
    this.warn(pauseMs, "it is much slower than the others");
  }

  private pause(now: number, pauseMs: number, reason: string): void {
    const wasPaused = this.isPaused(now);
    this.pausedUntil = now + pauseMs;
    // Log only once when many calls fail together.
    if (!wasPaused) this.warn(pauseMs, reason);
  }

  private warn(pauseMs: number, reason: string): void {
    this.log.warn?.(`starling: ${this.url} is paused for ${pauseMs / 1_000} s: ${reason}`);
  }
}

/** All nodes of a client. Calls begin with each in turn. */
export class Nodes {
  private turn = 0;

  constructor(private readonly all: readonly Node[]) {}

  /** Orders the nodes for a call. The turns of paused nodes are spread evenly over the others. */
  inTurn(now: number): readonly Node[] {
    const paused = this.all.filter((node) => node.isPaused(now));
    const ready = this.all.filter((node) => !node.isPaused(now));
    const first = this.turn % (ready.length || 1);
    this.turn += 1;
    return [...ready.slice(first), ...ready.slice(0, first), ...paused];
  }

  /** The time after which an attempt at this node is slow. Infinite if there is no node to compare it with. */
  patienceMs(node: Node, work: Work | undefined, now: number): number {
    let leastMs = Number.POSITIVE_INFINITY;
    for (const other of this.all) {
      const usualMs = work && other.paces[work].usualMs;
      if (usualMs === undefined || other === node || other.isPaused(now)) continue;
      leastMs = Math.min(leastMs, usualMs);
    }
    return patienceBeside(leastMs);
  }

  /** Records the time of an attempt, and pauses a node that stays slow. */
  record(node: Node, work: Work, began: number, now: number, isSlow: boolean): void {
    const pauseMs = node.paces[work].record(began, now, isSlow);
    if (pauseMs === undefined || node.isPaused(now)) return;
    // If all nodes get slow at once, half of them have to stay in use.
    const paused = this.all.filter((other) => other.isPaused(now)).length;
    if (2 * (paused + 1) <= this.all.length) node.lags(now, pauseMs);
  }
}

/** Returns the nodes to try next. Includes paused nodes only if there are no others. */
export function best(nodes: readonly Node[], now: number): readonly Node[] {
  const ready = nodes.filter((node) => !node.isPaused(now));
  return ready.length > 0 ? ready : nodes;
}
