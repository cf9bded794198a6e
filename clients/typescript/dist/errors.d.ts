import type { Entry } from "./entry.js";
/** The details of a failure. */
export interface Failure {
    /** Whether the write may have been applied despite the error. */
    readonly maybeApplied?: boolean;
    /** The server's name of the error, such as `value-too-large`. */
    readonly code?: string | undefined;
    /** The status of the answer. */
    readonly status?: number | undefined;
    /** Names the request in the logs of the nodes. */
    readonly requestId?: string | undefined;
    readonly cause?: unknown;
}
/** The base class of this package's errors. Invalid arguments throw `TypeError` instead. */
export declare class StarlingError extends Error {
    name: string;
    /** Whether the write may have been done, or may still be. */
    readonly maybeApplied: boolean;
    /** The server's name of the error; `undefined` if no node has answered. */
    readonly code: string | undefined;
    /** The status of the answer; `undefined` if no node has answered. */
    readonly status: number | undefined;
    /** Names the request in the logs of the nodes. */
    readonly requestId: string | undefined;
    constructor(message: string, failure?: Failure);
}
/** The key has changed meanwhile, `create` found a value, `ifExists` found none, or an edit's `expect` or bound has failed. */
export declare class Conflict extends StarlingError {
    name: string;
    /** After an atomic batch: the keys whose conditions have failed. */
    readonly keys: readonly string[];
    /** The path of the `expect` or the bound that has failed. In a batch, that of the first failure. */
    readonly field: string | undefined;
    constructor(message: string, failure?: Failure, keys?: readonly string[], field?: string);
}
/** The request can't be done, however often it is sent. */
export declare class Refused extends StarlingError {
    name: string;
}
/**
 * Another key has the same values in a unique index. Nothing was written. That is certain also after a lost response:
 * nodes remember the result of an earlier try.
 */
export declare class NotUnique extends Refused {
    /** The name of the index. */
    readonly index: string;
    name: string;
    constructor(message: string, 
    /** The name of the index. */
    index: string, failure?: Failure);
}
/** Time is up, and nothing was written. */
export declare class Unavailable extends StarlingError {
    name: string;
}
/**
 * The write may have been done, or may still be. Either time is up, or a retry failed its condition, which proves nothing
 * about the earlier try.
 */
export declare class MaybeWritten extends StarlingError {
    name: string;
}
/** The key has several values that were written at the same time, and its bucket has no merge function. */
export declare class Siblings<T = unknown> extends StarlingError {
    /** The entry that was read. Choose one of `entry.siblings`, and put it with `replaces: entry`. */
    readonly entry: Entry<unknown, T>;
    name: string;
    constructor(message: string, 
    /** The entry that was read. Choose one of `entry.siblings`, and put it with `replaces: entry`. */
    entry: Entry<unknown, T>);
}
/**
 * The key has a value that the bucket can't read, such as plain text in a bucket of JSON. With `maybeApplied`, an edit was
 * applied, and its counter is beyond 2^53.
 */
export declare class InvalidValue extends StarlingError {
    readonly key: string;
    /** The value as it is stored, or the digits of the counter. */
    readonly data: Uint8Array;
    name: string;
    constructor(message: string, key: string, 
    /** The value as it is stored, or the digits of the counter. */
    data: Uint8Array, failure?: Failure);
}
/** Some of many keys have failed; all others were done. */
export declare class SomeFailed<T = unknown> extends StarlingError {
    /** The error of each failed key. */
    readonly errors: ReadonlyMap<string, Error>;
    /** The entries that `getMany` could read. */
    readonly done: readonly Entry<T>[];
    name: string;
    constructor(message: string, 
    /** The error of each failed key. */
    errors: ReadonlyMap<string, Error>, 
    /** The entries that `getMany` could read. */
    done?: readonly Entry<T>[]);
    /** The keys that have failed. */
    get keys(): string[];
}
