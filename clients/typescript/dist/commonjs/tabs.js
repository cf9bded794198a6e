"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.SharedConnections = void 0;
const connections_js_1 = require("./core/connections.js");
const world_js_1 = require("./world.js");
const NUMBERS = Array.from({ length: connections_js_1.MOST_IN_BROWSERS }, (_, index) => index + 1);
const NUMBERS_OF_WAITS = NUMBERS.slice(0, connections_js_1.MOST_WAITS_IN_BROWSERS);
class SharedConnections {
    world;
    locks;
    unused = new Map();
    constructor(world, locks) {
        this.world = world;
        this.locks = locks;
    }
    async take(url, isWait, ms, signal) {
        const numbers = isWait ? NUMBERS_OF_WAITS : NUMBERS;
        let giveBack;
        const waiting = new AbortController();
        const ended = waiting.signal;
        const take = async () => {
            const taken = await this.lockOne(new URL(url).host, numbers, ended);
            if (ended.aborted)
                taken();
            else
                giveBack = taken;
        };
        try {
            await (0, world_js_1.within)(this.world, ms, signal, take, () => waiting.abort());
        }
        catch (error) {
            if (error instanceof world_js_1.Cancelled) {
                giveBack?.();
                throw error;
            }
            if (!(error instanceof world_js_1.TimeUp))
                return () => { };
        }
        return giveBack;
    }
    async lockOne(host, numbers, signal) {
        const unused = this.unused.get(host) ?? new Set(NUMBERS);
        this.unused.set(host, unused);
        const first = unused.values().find((number) => numbers.includes(number)) ?? 1;
        unused.delete(first);
        return ((await this.lock(host, first, { ifAvailable: true })) ?? this.lockAny(host, numbers, signal));
    }
    lockAny(host, numbers, signal) {
        signal.throwIfAborted();
        const waiting = new AbortController();
        signal.addEventListener("abort", () => waiting.abort(), { once: true });
        const take = async (number) => {
            const giveBack = await this.lock(host, number, { signal: waiting.signal });
            if (giveBack && !waiting.signal.aborted) {
                waiting.abort();
                return giveBack;
            }
            giveBack?.();
            throw new Error("another lock was free as well");
        };
        return Promise.any(numbers.map(take));
    }
    lock(host, number, options) {
        return new Promise((resolve, reject) => {
            const hold = (lock) => {
                if (!lock)
                    return resolve(undefined);
                return new Promise((release) => {
                    resolve(() => {
                        this.unused.get(host)?.add(number);
                        release();
                    });
                });
            };
            this.locks.request(`starling ${host} ${number}`, options, hold).catch(reject);
        });
    }
}
exports.SharedConnections = SharedConnections;
