// The bucket of a framework's store, and its set-up.
import { Client } from "../client.js";
import { Refused } from "../errors.js";
import { shown } from "../options.js";
import { LONGEST_TTL_MS } from "../properties.js";
import { isUndeclared } from "./failures.js";
import { KeyOrder } from "./order.js";
import { GatheredReads } from "./reads.js";
import { Slots } from "./slots.js";
/** A bucket may be dropped, which removes its properties. */
const CHECK_EVERY_MS = 10_000;
/** Only reads give up early. A write may wait for a stalled replica, and its loss leaves an old value. */
const QUICK_TIMEOUT = "2s";
/** Keys in these buckets are not foreign: another process may have written them after a drop. */
const DEFAULT_BUCKETS = ["express-sessions", "keyv"];
const openCalls = new WeakMap();
/** Stores that name the same nodes share a client, so that their calls keep their order too. */
const clients = new Map();
/** Gives access to a bucket once it uses `lww` or is exact. */
export class Backend {
    name;
    order;
    reads = new GatheredReads((work) => this.read(work));
    slots;
    bucket;
    reader;
    client;
    checking;
    checkedAt = Number.NEGATIVE_INFINITY;
    constructor(client, name, open, { failsFast = false } = {}) {
        this.name = name;
        this.client = failsFast ? client.failingFast(QUICK_TIMEOUT) : client;
        this.reader = open(this.client);
        this.bucket = open(failsFast ? client.failingFast() : client);
        const calls = openCalls.get(client) ?? { slots: new Slots(), orders: new Map() };
        openCalls.set(client, calls);
        this.slots = calls.slots;
        this.order = (calls.orders.get(name) ?? new KeyOrder(calls.slots));
        calls.orders.set(name, this.order);
    }
    /** Runs `work` in a slot, so `work` must not call `use` or `reads`. */
    use(work) {
        return this.slots.run(() => this.setUpAndRun(work));
    }
    /** As `use`, for `work` that only reads. */
    read(work) {
        return this.use(() => work(this.reader));
    }
    warn(message) {
        this.client.log.warn?.(`starling: ${message}`);
    }
    /** Runs `work` again if the bucket had to be declared. */
    async setUpAndRun(work) {
        if (performance.now() - this.checkedAt >= CHECK_EVERY_MS) {
            this.checking ??= this.check().finally(() => {
                this.checking = undefined;
            });
            await this.checking;
        }
        try {
            return await work(this.bucket);
        }
        catch (error) {
            // The bucket was just dropped, or uses `lww` only by the nodes' default.
            if (!isUndeclared(error))
                throw error;
            await this.configure({ resolve: "lww", declared: true });
            return work(this.bucket);
        }
    }
    async check() {
        if (!(await this.isReady())) {
            const isOwn = Number.isFinite(this.checkedAt) || DEFAULT_BUCKETS.includes(this.name);
            if (!isOwn)
                await this.refuseForeignKeys();
            await this.configure({ resolve: "lww" });
        }
        this.checkedAt = performance.now();
    }
    async isReady() {
        const response = await this.client.request("GET", `/v1/buckets/${this.name}`);
        const { documents, exact, resolve } = (await response.json());
        if (documents) {
            throw new Refused(`the bucket ${this.name} holds documents: give the store another bucket`);
        }
        return exact === true || resolve === "lww";
    }
    async refuseForeignKeys() {
        for await (const _ of this.bucket.keys()) {
            // Another process may just have set the bucket up.
            if (await this.isReady())
                return;
            throw new Refused(`the bucket ${this.name} has keys, whose siblings lww would hide. If they are not another program's, run: starling bucket set ${this.name} --resolve lww`);
        }
    }
    async configure(properties) {
        try {
            await this.bucket.configure(properties);
        }
        catch (error) {
            if (!(error instanceof Refused && error.code === "forbidden"))
                throw error;
            throw new Refused(`the token may not set up the bucket ${this.name}. Ask an administrator to run: starling bucket set ${this.name} --resolve lww`, error);
        }
    }
}
/** Converts the first argument of a store to a client. */
export function clientOf(store, nodes) {
    if (nodes instanceof Client)
        return nodes;
    if (typeof nodes === "string" || Array.isArray(nodes)) {
        const client = clients.get(String(nodes)) ?? new Client(nodes);
        clients.set(String(nodes), client);
        return client;
    }
    throw new TypeError(`the first argument is the nodes or a Client, not ${shown(nodes)}: write new ${store}(new Client("http://localhost:7070", { token }))`);
}
/** Picks the same sibling in any order. Siblings can arise between a drop of the bucket and the next check. */
export function merge(one, other) {
    return JSON.stringify(one) > JSON.stringify(other) ? one : other;
}
/** Converts milliseconds to the nearest `ttl` that nodes accept. */
export function ttlOf(ms) {
    if (ms === Number.POSITIVE_INFINITY)
        return "none";
    return `${Math.min(Math.max(Math.ceil(ms), 1), LONGEST_TTL_MS)}ms`;
}
