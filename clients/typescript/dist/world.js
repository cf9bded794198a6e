// The client's environment. Tests substitute a fake clock.
import { fetchInDeno } from "./deno.js";
import { directWay } from "./direct.js";
const ID_BYTES = 16;
/** The world of a browser or of Node. */
export function realWorld(fetch) {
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
function isNode() {
    const { process, document } = globalThis;
    return process?.versions?.node !== undefined && document === undefined;
}
/** Time is up. */
export class TimeUp extends Error {
}
/** The user has ended the call. */
export class Cancelled extends Error {
}
/** One signal may be for many calls, and Node warns of a leak where it has more than ten listeners. */
const listeners = new WeakMap();
/** Calls `end` when the signal aborts. Returns a function that unsubscribes. */
function onAbort(signal, end) {
    const { ends, hear } = listeners.get(signal) ?? listen(signal);
    ends.add(end);
    return () => {
        if (!ends.delete(end) || ends.size > 0)
            return;
        signal.removeEventListener("abort", hear);
        listeners.delete(signal);
    };
}
function listen(signal) {
    const ends = new Set();
    const hear = () => {
        for (const end of ends)
            end();
    };
    const listener = { ends, hear };
    signal.addEventListener("abort", hear);
    listeners.set(signal, listener);
    return listener;
}
/** Runs an asynchronous function with a timeout. Calls `abort` and throws `TimeUp`, or `Cancelled` if the signal aborts. */
export function within(world, ms, signal, run, abort) {
    return new Promise((resolve, reject) => {
        if (signal?.aborted)
            throw new Cancelled();
        const forget = () => {
            stopTimer();
            stopListening?.();
        };
        // A custom `fetch` may ignore signals, so nothing waits for the abort.
        const end = (error) => {
            forget();
            reject(error);
            abort?.();
        };
        const stopTimer = world.schedule(() => end(new TimeUp()), ms);
        const stopListening = signal && onAbort(signal, () => end(new Cancelled()));
        run().then((result) => {
            forget();
            resolve(result);
        }, (error) => {
            forget();
            reject(error);
        });
    });
}
/** Waits. */
export async function sleep(world, ms, signal) {
    try {
        await within(world, ms, signal, () => new Promise(() => { }));
    }
    catch (error) {
        if (!(error instanceof TimeUp))
            throw error;
    }
}
