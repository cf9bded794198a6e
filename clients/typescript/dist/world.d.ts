import { type Direct } from "./direct.js";
/** The part of `fetch` that is used. */
export type Fetch = (url: string, init: FetchInit) => Promise<FetchAnswer>;
/** The options that the client passes to `fetch`. */
export interface FetchInit {
    readonly method: string;
    readonly headers: Record<string, string>;
    readonly body?: string | Uint8Array<ArrayBuffer>;
    readonly signal: AbortSignal;
    readonly redirect: "manual";
    readonly cache: "no-store";
}
/** The part of `Headers` that is used. */
export interface AnswerHeaders {
    get(name: string): string | null;
    forEach(take: (value: string, name: string) => void): void;
}
/** The part of a `Response` that is used. */
export interface FetchAnswer {
    readonly status: number;
    readonly headers: AnswerHeaders;
    /** Read in place of `arrayBuffer` if the response may be compressed, so that unpacking stops at the limit. */
    readonly body?: ByteStream | null;
    arrayBuffer(): Promise<ArrayBuffer>;
}
/** The part of a `ReadableStream` that is used. */
export interface ByteStream {
    getReader(): {
        read(): Promise<{
            readonly done: true;
        } | {
            readonly done: false;
            readonly value: Uint8Array;
        }>;
        cancel(): Promise<void>;
    };
}
/** The part of `navigator.locks` that is used. Programs for Node may have no types of the DOM. */
export interface Locks {
    request(name: string, options: {
        readonly ifAvailable?: true;
        readonly signal?: AbortSignal;
    }, hold: (lock: unknown) => unknown): Promise<unknown>;
}
/** The environment of a page or its worker. */
export interface Browser {
    readonly origin: string | undefined;
    /** Missing on pages loaded over plain HTTP, except from localhost. */
    readonly locks: Locks | undefined;
}
/** Network, time and randomness. */
export interface World {
    readonly fetch: Fetch;
    /** Returns a leaner replacement for `fetch`, if one may be used now. */
    readonly direct?: (() => Direct | undefined) | undefined;
    readonly browser?: Browser | undefined;
    /** Milliseconds of a clock that never jumps. */
    now(): number;
    /** Starts a timer. Returns a function that cancels it. */
    schedule(run: () => void, ms: number): () => void;
    /** From 0 to 1. */
    random(): number;
    /** Returns a unique id. */
    id(): string;
}
/** The world of a browser or of Node. */
export declare function realWorld(fetch: Fetch | undefined): World;
/** Time is up. */
export declare class TimeUp extends Error {
}
/** The user has ended the call. */
export declare class Cancelled extends Error {
}
/** Runs an asynchronous function with a timeout. Calls `abort` and throws `TimeUp`, or `Cancelled` if the signal aborts. */
export declare function within<T>(world: World, ms: number, signal: AbortSignal | undefined, run: () => Promise<T>, abort?: () => void): Promise<T>;
/** Waits. */
export declare function sleep(world: World, ms: number, signal?: AbortSignal): Promise<void>;
