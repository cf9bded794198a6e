"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Cancelled = exports.TimeUp = void 0;
exports.realWorld = realWorld;
exports.within = within;
exports.sleep = sleep;
const deno_js_1 = require("./deno.js");
const direct_js_1 = require("./direct.js");
const ID_BYTES = 16;
function realWorld(fetch) {
    const chosen = fetch ?? ("Deno" in globalThis ? deno_js_1.fetchInDeno : undefined);
    return {
        fetch: (url, init) => (chosen ?? globalThis.fetch)(url, init),
        direct: chosen === undefined && isNode() ? (0, direct_js_1.directWay)() : undefined,
        browser: isNode()
            ? undefined
            : { origin: globalThis.origin, locks: globalThis.navigator?.locks },
        now: () => performance.now(),
        schedule(run, ms) {
            const timer = setTimeout(run, ms);
            return () => clearTimeout(timer);
        },
        random: Math.random,
        id: () => crypto.getRandomValues(new Uint8Array(ID_BYTES)).toHex(),
    };
}
function isNode() {
    const { process, document } = globalThis;
    return process?.versions?.node !== undefined && document === undefined;
}
class TimeUp extends Error {
}
exports.TimeUp = TimeUp;
class Cancelled extends Error {
}
exports.Cancelled = Cancelled;
const listeners = new WeakMap();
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
function within(world, ms, signal, run, abort) {
    return new Promise((resolve, reject) => {
        if (signal?.aborted)
            throw new Cancelled();
        const forget = () => {
            stopTimer();
            stopListening?.();
        };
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
async function sleep(world, ms, signal) {
    try {
        await within(world, ms, signal, () => new Promise(() => { }));
    }
    catch (error) {
        if (!(error instanceof TimeUp))
            throw error;
    }
}
