"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Slots = void 0;
const errors_js_1 = require("../errors.js");
const failures_js_1 = require("./failures.js");
const CALLS_AT_ONCE = 32;
class Slots {
    free = CALLS_AT_ONCE;
    arrived = [];
    next = [];
    clock = 0;
    lastResponse = 0;
    outage;
    now() {
        this.clock += 1;
        return this.clock;
    }
    async run(work) {
        const since = this.now();
        await this.take();
        try {
            this.refuseAfterOutage(since);
            return await this.observe(work);
        }
        finally {
            this.release();
        }
    }
    refuseAfterOutage(waitsSince) {
        const { outage } = this;
        if (!outage || outage.began < Math.max(waitsSince, this.lastResponse))
            return;
        throw new errors_js_1.Unavailable(`not tried, because: ${outage.error.message}`, { cause: outage.error });
    }
    async observe(work) {
        const began = this.now();
        try {
            const result = await work();
            this.lastResponse = this.now();
            return result;
        }
        catch (error) {
            if ((0, failures_js_1.isUnreachable)(error))
                this.outage = { began, error };
            else
                this.lastResponse = this.now();
            throw error;
        }
    }
    take() {
        if (this.free === 0)
            return new Promise((resolve) => this.arrived.push(resolve));
        this.free -= 1;
        return undefined;
    }
    release() {
        if (this.next.length === 0) {
            this.next = this.arrived.reverse();
            this.arrived = [];
        }
        const wake = this.next.pop();
        if (wake)
            wake();
        else
            this.free += 1;
    }
}
exports.Slots = Slots;
