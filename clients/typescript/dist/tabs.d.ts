import { type Locks, type World } from "./world.js";
/** The connections that a client shares with other tabs. */
export declare class SharedConnections {
    private readonly world;
    private readonly locks;
    /** For each host the locks that this client does not hold: they are probably free. */
    private readonly unused;
    constructor(world: World, locks: Locks);
    /**
     * Waits for a free connection to this node's host. Returns a function that releases it, or `undefined` on timeout.
     * Throws `Cancelled`.
     */
    take(url: string, isWait: boolean, ms: number, signal?: AbortSignal): Promise<(() => void) | undefined>;
    private lockOne;
    /** Waits for these locks of a host, and keeps the first that is free. */
    private lockAny;
    /** Takes one lock, and returns its release function. With `ifAvailable`, returns `undefined` if the lock is held. */
    private lock;
}
