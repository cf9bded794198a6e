"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Backend = void 0;
exports.clientOf = clientOf;
exports.merge = merge;
exports.ttlOf = ttlOf;
const client_js_1 = require("../client.js");
const errors_js_1 = require("../errors.js");
const options_js_1 = require("../options.js");
const properties_js_1 = require("../properties.js");
const failures_js_1 = require("./failures.js");
const order_js_1 = require("./order.js");
const reads_js_1 = require("./reads.js");
const slots_js_1 = require("./slots.js");
const CHECK_EVERY_MS = 10_000;
const QUICK_TIMEOUT = "2s";
const DEFAULT_BUCKETS = ["express-sessions", "keyv"];
const openCalls = new WeakMap();
const clients = new Map();
class Backend {
    name;
    order;
    reads = new reads_js_1.GatheredReads((work) => this.read(work));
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
        const calls = openCalls.get(client) ?? { slots: new slots_js_1.Slots(), orders: new Map() };
        openCalls.set(client, calls);
        this.slots = calls.slots;
        this.order = (calls.orders.get(name) ?? new order_js_1.KeyOrder(calls.slots));
        calls.orders.set(name, this.order);
    }
    use(work) {
        return this.slots.run(() => this.setUpAndRun(work));
    }
    read(work) {
        return this.use(() => work(this.reader));
    }
    warn(message) {
        this.client.log.warn?.(`starling: ${message}`);
    }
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
            if (!(0, failures_js_1.isUndeclared)(error))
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
            throw new errors_js_1.Refused(`the bucket ${this.name} holds documents: give the store another bucket`);
        }
        return exact === true || resolve === "lww";
    }
    async refuseForeignKeys() {
        for await (const _ of this.bucket.keys()) {
            if (await this.isReady())
                return;
            throw new errors_js_1.Refused(`the bucket ${this.name} has keys, whose siblings lww would hide. If they are not another program's, run: starling bucket set ${this.name} --resolve lww`);
        }
    }
    async configure(properties) {
        try {
            await this.bucket.configure(properties);
        }
        catch (error) {
            if (!(error instanceof errors_js_1.Refused && error.code === "forbidden"))
                throw error;
            throw new errors_js_1.Refused(`the token may not set up the bucket ${this.name}. Ask an administrator to run: starling bucket set ${this.name} --resolve lww`, error);
        }
    }
}
exports.Backend = Backend;
function clientOf(store, nodes) {
    if (nodes instanceof client_js_1.Client)
        return nodes;
    if (typeof nodes === "string" || Array.isArray(nodes)) {
        const client = clients.get(String(nodes)) ?? new client_js_1.Client(nodes);
        clients.set(String(nodes), client);
        return client;
    }
    throw new TypeError(`the first argument is the nodes or a Client, not ${(0, options_js_1.shown)(nodes)}: write new ${store}(new Client("http://localhost:7070", { token }))`);
}
function merge(one, other) {
    return JSON.stringify(one) > JSON.stringify(other) ? one : other;
}
function ttlOf(ms) {
    if (ms === Number.POSITIVE_INFINITY)
        return "none";
    return `${Math.min(Math.max(Math.ceil(ms), 1), properties_js_1.LONGEST_TTL_MS)}ms`;
}
