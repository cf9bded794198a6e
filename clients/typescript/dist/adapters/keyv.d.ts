import { type Nodes } from "./backend.js";
/** The options of a `KeyvStore`. */
export interface KeyvStoreOptions {
    /** `"keyv"` by default. */
    readonly bucket?: string | undefined;
    /** While the cluster is unreachable, reads miss and writes return `false`, quickly and without an error. */
    readonly missIfDown?: boolean | undefined;
}
/** An item of `setMany`. Its `ttl` is in milliseconds. */
export interface KeyvItem {
    readonly key: string;
    readonly value: unknown;
    readonly ttl?: number | undefined;
}
/** Keeps the values of one Keyv instance in Starling. */
export declare class KeyvStore {
    /** Set by Keyv. */
    namespace: string | undefined;
    /** Keyv 5 offers `iterator` only for the dialects on its own list. Keyv 4 throws without a `url`. */
    readonly opts: {
        dialect: string;
        url?: string;
    };
    private readonly backend;
    private readonly listeners;
    private readonly missIfDown;
    private warnedAt;
    private isKeyv6;
    constructor(nodes: Nodes, options?: KeyvStoreOptions);
    get<Value>(key: string): Promise<Value | undefined>;
    getMany<Value>(keys: readonly string[]): Promise<(Value | undefined)[]>;
    has(key: string): Promise<boolean>;
    hasMany(keys: readonly string[]): Promise<boolean[]>;
    /** Returns false for a value that is too large. The key then has no value. */
    set(key: string, value: unknown, ttl?: number): Promise<boolean>;
    setMany(items: readonly KeyvItem[]): Promise<any>;
    /** Returns true only if it has certainly removed a value. */
    delete(key: string): Promise<boolean>;
    deleteMany(keys: readonly string[]): Promise<any>;
    /** Later calls don't wait for it, because it may take minutes. */
    clear(): Promise<void>;
    iterator<Value>(namespace?: string | undefined): AsyncGenerator<[string, Awaited<Value>], void>;
    /** Does nothing, because a client needs no closing. */
    disconnect(): Promise<void>;
    /** Keyv listens for `"error"`, and passes the event on. Calls throw their errors too. */
    on(event?: string, listener?: (error: unknown) => void): this;
    private unlessDown;
    /** Whether a failure counts as a miss. Logs such failures, but not each of a flood. */
    private forgives;
    /** Keyv 5 emits no event for a failed read, and even turns a failed `get` into a miss. */
    private reported;
    /** Returns the names whose values are too large. */
    private putMany;
    /** Deletes the keys whose new values are too large, because their old values are outdated. Throws `error` if others have failed. */
    private deleteTooLarge;
    private nameOf;
}
