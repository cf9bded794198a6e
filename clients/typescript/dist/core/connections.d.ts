import type { Node } from "./nodes.js";
/** A browser's limit per host over HTTP/1.1. Further requests queue in `fetch` while their timeout runs. */
export declare const MOST_IN_BROWSERS = 6;
/** Requests that wait for changes hold their connections for long. In a browser they leave one for other calls. */
export declare const MOST_WAITS_IN_BROWSERS: number;
/** Shares the connections of a client among its calls. */
export declare class Connections {
    /** For each host. */
    private readonly limit;
    private readonly hosts;
    private readonly busy;
    private readonly waiters;
    private constructor();
    /** The connections for requests that a node responds to at once. */
    static forCalls(nodes: readonly Node[], isInBrowser: boolean): Connections;
    /** The connections for requests that wait for changes. Outside browsers, only the nodes limit their number. */
    static forWaits(nodes: readonly Node[], isInBrowser: boolean): Connections;
    /** Takes a connection to the first of the nodes with the fewest open calls; `undefined` if all connections are busy. */
    take(nodes: readonly Node[]): Node | undefined;
    /** Calls `take` with the first node that has a free connection. Returns a function that cancels the wait. */
    wait(nodes: readonly Node[], take: (node: Node) => void): () => void;
    /** Releases a connection, or passes it to the oldest waiter for that host. */
    release(node: Node): void;
    private busyAt;
    private hostOf;
}
