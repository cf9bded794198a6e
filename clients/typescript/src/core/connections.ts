// Limits concurrent requests. `fetch` opens a connection whenever none is idle, and keeps it open. Idle connections
// count too, so each host gets a fixed share of the limit.

import type { Node } from "./nodes.js";

const MOST_CONNECTIONS = 32;
/** A browser's limit per host over HTTP/1.1. Further requests queue in `fetch` while their timeout runs. */
export const MOST_IN_BROWSERS = 6;
/** Requests that wait for changes hold their connections for long. In a browser they leave one for other calls. */
export const MOST_WAITS_IN_BROWSERS = MOST_IN_BROWSERS - 1;

interface Waiter {
  readonly nodes: readonly Node[];
  readonly take: (node: Node) => void;
}

/** Shares the connections of a client among its calls. */
export class Connections {
  private readonly hosts: ReadonlyMap<Node, string>;
  private readonly busy = new Map<string, number>();
  private readonly waiters = new Set<Waiter>();

  private constructor(
    nodes: readonly Node[],
    /** For each host. */
    private readonly limit: number,
  ) {
    this.hosts = new Map(nodes.map((node) => [node, new URL(node.url).host]));
  }

  /** The connections for requests that a node responds to at once. */
  static forCalls(nodes: readonly Node[], isInBrowser: boolean): Connections {
    const hosts = new Set(nodes.map(({ url }) => new URL(url).host));
    const share = Math.max(1, Math.floor(MOST_CONNECTIONS / hosts.size));
    return new Connections(nodes, isInBrowser ? Math.min(share, MOST_IN_BROWSERS) : share);
  }

  /** The connections for requests that wait for changes. Outside browsers, only the nodes limit their number. */
  static forWaits(nodes: readonly Node[], isInBrowser: boolean): Connections {
    return new Connections(nodes, isInBrowser ? MOST_WAITS_IN_BROWSERS : Number.POSITIVE_INFINITY);
  }

  /** Takes a connection to the first of the nodes with the fewest open calls; `undefined` if all connections are busy. */
  take(nodes: readonly Node[]): Node | undefined {
    let least: Node | undefined;
    for (const node of nodes) {
      if (this.busyAt(node) >= this.limit) continue;
      if (!least || node.openCalls < least.openCalls) least = node;
    }
    if (least) this.busy.set(this.hostOf(least), this.busyAt(least) + 1);
    return least;
  }

  /** Calls `take` with the first node that has a free connection. Returns a function that cancels the wait. */
  wait(nodes: readonly Node[], take: (node: Node) => void): () => void {
    const waiter = { nodes, take };
    this.waiters.add(waiter);
    return () => this.waiters.delete(waiter);
  }

  /** Releases a connection, or passes it to the oldest waiter for that host. */
  release(node: Node): void {
    const host = this.hostOf(node);
    for (const waiter of this.waiters) {
      const next = waiter.nodes.find((other) => this.hostOf(other) === host);
      if (!next) continue;
      this.waiters.delete(waiter);
      waiter.take(next);
      return;
    }
    this.busy.set(host, this.busyAt(node) - 1);
  }

  private busyAt(node: Node): number {
    return this.busy.get(this.hostOf(node)) ?? 0;
  }

  private hostOf(node: Node): string {
    return this.hosts.get(node) ?? "";
  }
}
