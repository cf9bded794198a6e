// The client's environment. Tests substitute a fake clock.

import { fetchInDeno } from "./deno.js";
import { type Direct, directWay } from "./direct.js";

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
    read(): Promise<{ readonly done: true } | { readonly done: false; readonly value: Uint8Array }>;
    cancel(): Promise<void>;
  };
}

/** The part of `navigator.locks` that is used. Programs for Node may have no types of the DOM. */
export interface Locks {
  request(
    name: string,
    options: { readonly ifAvailable?: true; readonly signal?: AbortSignal },
    hold: (lock: unknown) => unknown,
  ): Promise<unknown>;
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

const ID_BYTES = 16;

/** The world of a browser or of Node. */
export function realWorld(fetch: Fetch | undefined): World {
  const chosen = fetch ?? ("Deno" in globalThis ? fetchInDeno : undefined);
  return {
    // Look up the global `fetch` on each call, because frameworks replace it. Browsers reject calling it as a method.
    fetch: (url, init) => (chosen ?? globalThis.fetch)(url, init),
    direct: chosen === undefined && isNode() ? directWay() : undefined,
    browser: isNode()
      ? undefined
      : { origin: globalThis.origin, locks: globalThis.navigator?.locks },
    now: () => performance.now(),
    schedule(run, ms) {
      const timer = setTimeout(run, ms);
      return () => clearTimeout(timer);
    },
    random: Math.random,
    // `crypto.randomUUID` is missing on pages that came over plain HTTP.
    id: () => crypto.getRandomValues(new Uint8Array(ID_BYTES)).toHex(),
  };
}

/** Whether the runtime reports a Node.js version, as Bun, Deno and Electron's pages also do. */
function isNode(): boolean {
  const { process, document } = globalThis as {
    readonly process?: { readonly versions?: { readonly node?: string } };
    readonly document?: unknown;
  };
  return process?.versions?.node !== undefined && document === undefined;
}

/** Time is up. */
export class TimeUp extends Error {}

/** The user has ended the call. */
export class Cancelled extends Error {}

/** The abort callbacks of a signal, and the single listener that calls them. */
interface Listener {
  readonly ends: Set<() => void>;
  readonly hear: () => void;
}

/** One signal may be for many calls, and Node warns of a leak where it has more than ten listeners. */
const listeners = new WeakMap<AbortSignal, Listener>();

/** Calls `end` when the signal aborts. Returns a function that unsubscribes. */
function onAbort(signal: AbortSignal, end: () => void): () => void {
  const { ends, hear } = listeners.get(signal) ?? listen(signal);
  ends.add(end);
  return () => {
    if (!ends.delete(end) || ends.size > 0) return;
    signal.removeEventListener("abort", hear);
    listeners.delete(signal);
  };
}

function listen(signal: AbortSignal): Listener {
  const ends = new Set<() => void>();
  const hear = () => {
    for (const end of ends) end();
  };
  const listener = { ends, hear };
  signal.addEventListener("abort", hear);
  listeners.set(signal, listener);
  return listener;
}

/** Runs an asynchronous function with a timeout. Calls `abort` and throws `TimeUp`, or `Cancelled` if the signal aborts. */
export function within<T>(
  world: World,
  ms: number,
  signal: AbortSignal | undefined,
  run: () => Promise<T>,
  abort?: () => void,
): Promise<T> {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) throw new Cancelled();
    const forget = () => {
      stopTimer();
      stopListening?.();
    };
    // A custom `fetch` may ignore signals, so nothing waits for the abort.
    const end = (error: Error) => {
      forget();
      reject(error);
      abort?.();
    };
    const stopTimer = world.schedule(() => end(new TimeUp()), ms);
    const stopListening = signal && onAbort(signal, () => end(new Cancelled()));
    run().then(
      (result) => {
        forget();
        resolve(result);
      },
      (error: unknown) => {
        forget();
        reject(error);
      },
    );
  });
}

/** Waits. */
export async function sleep(world: World, ms: number, signal?: AbortSignal): Promise<void> {
  try {
    await within(world, ms, signal, () => new Promise<never>(() => {}));
  } catch (error) {
    if (!(error instanceof TimeUp)) throw error;
  }
}
