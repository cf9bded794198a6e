// Serializes a client's updates of one key. Of several concurrent read-modify-writes only one succeeds, and the retries
// of the others slow it down. After a short stall, a hot key would never recover. A session has its own queues.
/** A queue for each key that is being updated. The first update in a queue has the turn. */
export class Turns {
    lines = new Map();
    isTaken(key) {
        return this.lines.has(key);
    }
    /** Joins a key's queue, and calls `come` on reaching the front. Returns a function that leaves the queue. */
    enter(key, come) {
        const line = this.lines.get(key) ?? [];
        this.lines.set(key, line);
        const place = () => come();
        line.push(place);
        if (line.length === 1)
            come();
        return () => {
            const at = line.indexOf(place);
            if (at < 0)
                return;
            line.splice(at, 1);
            const [first] = line;
            if (!first)
                this.lines.delete(key);
            else if (at === 0)
                first();
        };
    }
}
