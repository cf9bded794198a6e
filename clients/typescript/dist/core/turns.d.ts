/** A queue for each key that is being updated. The first update in a queue has the turn. */
export declare class Turns {
    private readonly lines;
    isTaken(key: string): boolean;
    /** Joins a key's queue, and calls `come` on reaching the front. Returns a function that leaves the queue. */
    enter(key: string, come: () => void): () => void;
}
