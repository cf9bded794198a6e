import type { Bucket } from "../bucket.js";
import { Client } from "../client.js";
import { type Duration } from "../options.js";
/** A client, or the URLs of nodes: in a list, or with commas between them. */
export type Nodes = Client | string | readonly string[];
/** Gives access to a bucket once it uses `lww` or is exact. */
export declare class Backend<T> {
    private readonly client;
    private readonly name;
    private readonly bucket;
    private checking;
    private checkedAt;
    constructor(client: Client, name: string, open: (client: Client) => Bucket<T, T | undefined>);
    /** Sets the bucket up, and runs `work`. Runs it again if the bucket had to be declared. */
    use<R>(work: (bucket: Bucket<T, T | undefined>) => Promise<R>): Promise<R>;
    private check;
    private isReady;
    private refuseForeignKeys;
    private configure;
}
/** Converts the first argument of a store to a client. */
export declare function clientOf(store: string, nodes: Nodes): Client;
/** Picks the same sibling in any order. Siblings can arise between a drop of the bucket and the next check. */
export declare function merge<T>(one: T, other: T): T;
/** Converts milliseconds to the nearest `ttl` that nodes accept. */
export declare function ttlOf(ms: number): Duration | "none";
/** Whether a response was lost, and the retry then failed its condition or found no value. */
export declare function retryFailedCondition(error: unknown): boolean;
