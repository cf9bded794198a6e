import type { Bucket } from "../bucket.js";
import { Client } from "../client.js";
import { type Duration } from "../options.js";
import { KeyOrder } from "./order.js";
import { GatheredReads } from "./reads.js";
/** A client, or the URLs of nodes: in a list, or with commas between them. */
export type Nodes = Client | string | readonly string[];
/** Gives access to a bucket once it uses `lww` or is exact. */
export declare class Backend<T> {
    private readonly name;
    readonly order: KeyOrder<T>;
    readonly reads: GatheredReads<T>;
    private readonly slots;
    private readonly bucket;
    private readonly reader;
    private readonly client;
    private checking;
    private checkedAt;
    constructor(client: Client, name: string, open: (client: Client) => Bucket<T, T | undefined>, { failsFast }?: {
        failsFast?: boolean | undefined;
    });
    /** Runs `work` in a slot, so `work` must not call `use` or `reads`. */
    use<R>(work: (bucket: Bucket<T, T | undefined>) => Promise<R>): Promise<R>;
    /** As `use`, for `work` that only reads. */
    read<R>(work: (bucket: Bucket<T, T | undefined>) => Promise<R>): Promise<R>;
    warn(message: string): void;
    /** Runs `work` again if the bucket had to be declared. */
    private setUpAndRun;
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
