"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Turns = void 0;
class Turns {
    lines = new Map();
    isTaken(key) {
        return this.lines.has(key);
    }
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
exports.Turns = Turns;
