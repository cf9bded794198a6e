import { Client } from "./client.js";
/** A node on free ports of this machine, with its data in a temporary folder. It ends with the program. */
export declare class TestNode {
    /** The address for a client or a store. */
    readonly url: string;
    /** A client of the node. */
    readonly db: Client;
    private readonly child;
    private readonly guard;
    private readonly folder;
    private readonly ended;
    private constructor();
    /** Starts `binary`, or `$STARLING_BINARY`, or `starling` from the `PATH`, and waits until it is ready. */
    static start(binary?: string): Promise<TestNode>;
    /** Deletes the keys of all buckets. Their properties stay, because applications set them only once. */
    clear(): Promise<void>;
    /** Ends the node, and removes its data. */
    stop(): Promise<void>;
    private becomesReady;
}
