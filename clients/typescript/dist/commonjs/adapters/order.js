"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.KeyOrder = void 0;
const ENDED = Promise.resolve();
class KeyOrder {
    slots;
    lines = new Map();
    constructor(slots) {
        this.slots = slots;
    }
    read(key, load) {
        const save = this.lines.get(key)?.save;
        if (!save)
            return this.readMany([key], load);
        const { value } = save;
        const read = save.done.then((isStored) => (isStored ? value : load()), load);
        this.enter(key, read);
        return read;
    }
    readMany(keys, load) {
        const read = this.after(keys, "writesEnded", load);
        for (const key of keys)
            this.enter(key, read).save = undefined;
        return read;
    }
    save(key, value, store) {
        const waiting = this.lines.get(key)?.save;
        if (waiting)
            return Object.assign(waiting, { value, store }).done;
        const close = () => {
            const line = this.lines.get(key);
            if (line?.save === save)
                line.save = undefined;
        };
        const done = this.write([key], () => {
            close();
            return save.store();
        });
        done.catch(close);
        const save = { value, store, done };
        this.lineOf(key).save = save;
        return done;
    }
    write(keys, work) {
        const written = this.after(keys, "callsEnded", work);
        for (const key of keys) {
            const line = this.enter(key, written);
            line.writesEnded = line.callsEnded;
            line.save = undefined;
        }
        return written;
    }
    writesOf(key) {
        return this.lines.get(key)?.writesEnded ?? ENDED;
    }
    async callsWith(prefix) {
        const lines = [...this.lines].filter(([key]) => key.startsWith(prefix));
        await Promise.all(lines.map(([, line]) => line.callsEnded));
    }
    async after(keys, earlier, work) {
        const since = this.slots.now();
        await Promise.all(keys.map((key) => this.lines.get(key)?.[earlier]));
        this.slots.refuseAfterOutage(since);
        return work();
    }
    enter(key, call) {
        const line = this.lineOf(key);
        const leave = () => {
            line.calls -= 1;
            if (line.calls === 0)
                this.lines.delete(key);
        };
        const ended = call.then(leave, leave);
        line.callsEnded = line.calls === 0 ? ended : line.callsEnded.then(() => ended);
        line.calls += 1;
        return line;
    }
    lineOf(key) {
        let line = this.lines.get(key);
        if (!line) {
            line = { calls: 0, callsEnded: ENDED, writesEnded: ENDED, save: undefined };
            this.lines.set(key, line);
        }
        return line;
    }
}
exports.KeyOrder = KeyOrder;
