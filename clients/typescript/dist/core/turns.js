// Has the updates of one key go one after another. Each one reads, changes and writes: of many at once only one would get
// through, and the tries of all others would hold it up. After a short stall, a key that is updated often would not
// recover. A session has its own lines for its requests.
/** The lines of all keys that are being updated. Whoever is first in a line has its turn. */
export class Turns {
    lines = new Map();
    isTaken(key) {
        return this.lines.has(key);
    }
    /** Takes the last place in a key's line, and calls `come` when its turn has come. Returns what gives the place up. */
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
