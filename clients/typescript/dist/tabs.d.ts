import { type Locks, type World } from "./world.js";
/** The connections that a client shares with other tabs. */
export declare class SharedConnections {
    private readonly world;
    private readonly locks;
    /** For each host the locks that this client does not hold: they are probably free. */
    private readonly unused;
    constructor(world: World, locks: Locks);
    /**
     * Waits until the tabs leave a connection to this node's host free. Returns what gives it back; `undefined` if time is
     * up. Throws `Cancelled`.
     */
    take(url: string, isWait: boolean, ms: number, signal?: AbortSignal): Promise<(() => void) | undefined>;
    private lockOne;
    /** Waits for these locks of a host, and keeps the first that is free. */
    private lockAny;
    /** Takes one lock, and returns what gives it back; `undefined` if it has to be available, and is not. */
    private lock;
}
