import type { Attributes } from "./attributes.js";
import type { Entry } from "./entry.js";
/** How many replicas have to agree. */
export type Level = "one" | "two" | "three" | "quorum" | "all" | "any";
/** A time such as `"500ms"`, `"5s"` or `"2m"`. */
export type Duration = `${number}${"ms" | "s" | "m" | "h" | "d"}`;
/** How long a value lives; `"none"`: for ever; `"keep"`: as long as the one that it replaces. */
export type Ttl = Duration | "none" | "keep";
/** The defaults of a client or a bucket, which calls can override. */
export interface Defaults {
    /** The timeout of the whole call, including retries: `"5s"` by default. */
    readonly timeout?: Duration | undefined;
    /** The consistency level. Defaults to the bucket's level on the server, or `quorum`. */
    readonly consistency?: Level | undefined;
}
/** The options of every call. */
export interface CallOptions extends Defaults {
    /** Aborts the call. */
    readonly signal?: AbortSignal | undefined;
}
/** The options of `get`, `value`, `getMany` and lists. */
export interface ReadOptions extends CallOptions {
    /** Replaces the consistency level: the read may miss the writes of this last period, from `"1ms"` to `"1h"`. */
    readonly maxStaleness?: Duration | undefined;
}
/** The options of calls without a consistency level. */
export type Patience = Pick<CallOptions, "timeout" | "signal">;
/** The options of calls that write a value. */
export interface WriteOptions extends CallOptions {
    /** How long the value lives. */
    readonly ttl?: Ttl | undefined;
}
/** The options of `touch`. */
export interface TouchOptions extends CallOptions {
    /** Requires that the key has not changed since this entry. Omit it for no condition: `undefined` is rejected. */
    readonly replaces?: Entry<unknown>;
}
/** The options of `delete`. */
export interface DeleteOptions extends TouchOptions {
    /** Requires that the key has a value. It can't be combined with `replaces`, and `undefined` is rejected. */
    readonly ifExists?: boolean;
}
/** The options of `create`. */
export interface CreateOptions extends WriteOptions, Attributes {
}
/** The options of `put`. */
export interface PutOptions extends CreateOptions, DeleteOptions {
}
/** The options of `edit`. */
export interface EditOptions extends WriteOptions, DeleteOptions {
}
/** The options of `increment`. */
export type IncrementOptions = Omit<EditOptions, "replaces">;
/** The options of lists. */
export interface ListOptions extends ReadOptions {
    /** The inclusive lower bound: a whole key, including the prefix. */
    readonly start?: string | Uint8Array | undefined;
    /** The exclusive upper bound: a whole key, including the prefix. */
    readonly end?: string | Uint8Array | undefined;
    /** The greatest key first; only within a group of keys. */
    readonly reverse?: boolean | undefined;
}
/** The options of one page of a list. */
export interface PageOptions extends ListOptions {
    /** The maximum number of keys, up to 1,000. */
    readonly limit?: number | undefined;
    /** `next` of the page before. */
    readonly cursor?: string | null | undefined;
}
/** The value of an indexed field. An integer beyond 2^53 has to be a `bigint`. */
export type Scalar = string | number | bigint | boolean | null;
/** The options of a query. Its conditions are for the field after the equal ones. */
export interface FindOptions extends Patience {
    /** The inclusive lower bound. Only values of its type match. `null` is a bound, and `undefined` is not. */
    readonly start?: Scalar | undefined;
    /** The exclusive upper bound. Only values of its type match, as with `start`. */
    readonly end?: Scalar | undefined;
    /** Instead of bounds: the field is a string that begins with this text. */
    readonly prefix?: string | undefined;
    /** The greatest values first. */
    readonly reverse?: boolean | undefined;
}
/** The options of one page of a query. */
export interface FindPageOptions extends FindOptions, Pick<PageOptions, "limit" | "cursor"> {
}
/** The options of `changes`. */
export interface ChangesOptions extends Patience {
    /** Where to begin: `"now"` (the default), `"beginning"`, or the `next` of a page. */
    readonly since?: string | null | undefined;
}
/** The valid options of each call, so that a misspelt one is not silently ignored. */
export declare const TAKEN: {
    readonly get: string[];
    readonly put: readonly [...string[], "replaces", "ifExists"];
    readonly create: string[];
    readonly update: string[];
    readonly delete: readonly [...string[], "replaces", "ifExists"];
    readonly touch: readonly [...string[], "replaces"];
    readonly edit: readonly [...string[], "replaces", "ifExists"];
    readonly increment: readonly [...string[], "ifExists"];
    readonly list: string[];
    readonly keys: string[];
    readonly count: string[];
    readonly page: readonly [...string[], "limit", "cursor"];
    readonly find: string[];
    readonly findPage: readonly [...string[], "limit", "cursor"];
    readonly putMany: string[];
    readonly getMany: string[];
    readonly deleteMany: string[];
    readonly changes: readonly ["timeout", "signal", "since"];
    readonly wait: string[];
    readonly commit: string[];
    readonly clear: string[];
    readonly drop: readonly ["timeout", "signal"];
    readonly configure: readonly ["timeout", "signal"];
    readonly request: readonly ["timeout", "signal", "json", "body", "headers"];
};
/** Throws a `TypeError` for options that a call does not have, or that are of a wrong kind. */
export declare function checkOptions(call: string, options: object, taken: readonly string[]): void;
/** Throws a `TypeError` for a value that this option can't have. */
export declare function checkKind(name: string, value: unknown): void;
/** Formats an argument for an error. Hides objects, because they may hold a token. */
export declare function shown(value: unknown): string;
/** From the largest unit to the smallest. */
export declare const UNITS_MS: {
    d: number;
    h: number;
    m: number;
    s: number;
    ms: number;
};
/** The milliseconds of a time. */
export declare function milliseconds(name: string, duration: Duration): number;
/** The consistency level of a read. `any` becomes `one`. */
export declare function readLevel(level: Level | undefined): Level | undefined;
/** A consistency level or a bound of staleness, as a parameter. Nodes refuse both together. */
export type Freshness = {
    readonly consistency: Level | undefined;
} | {
    readonly max_staleness: Duration;
};
/** The parameter of a read. Throws a `TypeError` for a wrong bound. */
export declare function freshness({ maxStaleness, consistency }: ReadOptions, defaults: Defaults): Freshness;
