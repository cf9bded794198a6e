"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Connections = exports.MOST_WAITS_IN_BROWSERS = exports.MOST_IN_BROWSERS = void 0;
const MOST_CONNECTIONS = 32;
exports.MOST_IN_BROWSERS = 6;
exports.MOST_WAITS_IN_BROWSERS = exports.MOST_IN_BROWSERS - 1;
class Connections {
    limit;
    hosts;
    busy = new Map();
    waiters = new Set();
    constructor(nodes, limit) {
        this.limit = limit;
        this.hosts = new Map(nodes.map((node) => [node, new URL(node.url).host]));
    }
    static forCalls(nodes, isInBrowser) {
        const hosts = new Set(nodes.map(({ url }) => new URL(url).host));
        const share = Math.max(1, Math.floor(MOST_CONNECTIONS / hosts.size));
        return new Connections(nodes, isInBrowser ? Math.min(share, exports.MOST_IN_BROWSERS) : share);
    }
    static forWaits(nodes, isInBrowser) {
        return new Connections(nodes, isInBrowser ? exports.MOST_WAITS_IN_BROWSERS : Number.POSITIVE_INFINITY);
    }
    take(nodes) {
        let least;
        for (const node of nodes) {
            if (this.busyAt(node) >= this.limit)
                continue;
            if (!least || node.openCalls < least.openCalls)
                least = node;
        }
        if (least)
            this.busy.set(this.hostOf(least), this.busyAt(least) + 1);
        return least;
    }
    wait(nodes, take) {
        const waiter = { nodes, take };
        this.waiters.add(waiter);
        return () => this.waiters.delete(waiter);
    }
    release(node) {
        const host = this.hostOf(node);
        for (const waiter of this.waiters) {
            const next = waiter.nodes.find((other) => this.hostOf(other) === host);
            if (!next)
                continue;
            this.waiters.delete(waiter);
            waiter.take(next);
            return;
        }
        this.busy.set(host, this.busyAt(node) - 1);
    }
    busyAt(node) {
        return this.busy.get(this.hostOf(node)) ?? 0;
    }
    hostOf(node) {
        return this.hosts.get(node) ?? "";
    }
}
exports.Connections = Connections;
