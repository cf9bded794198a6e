// Limits the calls that the stores of one client make at the same time. Further calls wait here, before their timeouts
// begin. In the client's queue for connections, a burst would time out although the cluster is healthy.
import { Unavailable } from "../errors.js";
import { isUnreachable } from "./failures.js";
const CALLS_AT_ONCE = 32;
/** The running and the waiting calls of one client's stores. */
export class Slots {
    free = CALLS_AT_ONCE;
    /** A queue of two stacks, because `shift` is slow on a long array. */
    arrived = [];
    next = [];
    clock = 0;
    lastResponse = 0;
    outage;
    /** Returns a number that is greater than all earlier ones. */
    now() {
        this.clock += 1;
        return this.clock;
    }
    /** Runs `work` once a slot is free. `work` must not wait for another slot. */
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
    /**
     * Throws if a call has waited through the whole timeout of another one, and no call got a response meanwhile.
     * Otherwise the queues would grow for as long as the cluster is unreachable.
     */
    refuseAfterOutage(waitsSince) {
        const { outage } = this;
        if (!outage || outage.began < Math.max(waitsSince, this.lastResponse))
            return;
        throw new Unavailable(`not tried, because: ${outage.error.message}`, { cause: outage.error });
    }
    async observe(work) {
        const began = this.now();
        try {
            const result = await work();
            this.lastResponse = this.now();
            return result;
        }
        catch (error) {
            if (isUnreachable(error))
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
