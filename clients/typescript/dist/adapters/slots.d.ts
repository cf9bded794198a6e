/** The running and the waiting calls of one client's stores. */
export declare class Slots {
    private free;
    /** A queue of two stacks, because `shift` is slow on a long array. */
    private arrived;
    private next;
    private clock;
    private lastResponse;
    private outage;
    /** Returns a number that is greater than all earlier ones. */
    now(): number;
    /** Runs `work` once a slot is free. `work` must not wait for another slot. */
    run<R>(work: () => Promise<R>): Promise<R>;
    /**
     * Throws if a call has waited through the whole timeout of another one, and no call got a response meanwhile.
     * Otherwise the queues would grow for as long as the cluster is unreachable.
     */
    refuseAfterOutage(waitsSince: number): void;
    private observe;
    private take;
    private release;
}
