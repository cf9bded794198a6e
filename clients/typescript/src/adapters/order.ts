// Keeps the order of the calls for one key, as the single connection of a Redis client does. Frameworks rely on it:
// express-session sends a redirect before its save has ended.

import type { Slots } from "./slots.js";

/** Stores a value. Returns whether reads now find it. */
export type Store = () => Promise<boolean>;

/** A save that has not begun, and has only reads behind it. A later save takes its place, so a busy key needs few requests. */
interface WaitingSave<V> {
  value: V;
  store: Store;
  readonly done: Promise<boolean>;
}

/** The open calls of one key. Its promises never reject. */
interface Line<V> {
  calls: number;
  callsEnded: Promise<void>;
  writesEnded: Promise<void>;
  save: WaitingSave<V> | undefined;
}

const ENDED = Promise.resolve();

/** The open calls of one bucket. A write waits for all earlier calls of its keys, and a read for the earlier writes. */
export class KeyOrder<V> {
  private readonly lines = new Map<string, Line<V>>();

  constructor(private readonly slots: Slots) {}

  /** Reads a key with `load`, or takes the value of the save before it. */
  read(key: string, load: () => Promise<V | undefined>): Promise<V | undefined> {
    const save = this.lines.get(key)?.save;
    if (!save) return this.readMany([key], load);
    const { value } = save;
    const read = save.done.then((isStored) => (isStored ? value : load()), load);
    this.enter(key, read);
    return read;
  }

  readMany<R>(keys: readonly string[], load: () => Promise<R>): Promise<R> {
    const read = this.after(keys, "writesEnded", load);
    for (const key of keys) this.enter(key, read).save = undefined;
    return read;
  }

  /** Replaces a key's whole value. If a later save takes its place, both have the same result. */
  save(key: string, value: V, store: Store): Promise<boolean> {
    const waiting = this.lines.get(key)?.save;
    if (waiting) return Object.assign(waiting, { value, store }).done;
    const close = () => {
      const line = this.lines.get(key);
      if (line?.save === save) line.save = undefined;
    };
    const done = this.write([key], () => {
      close();
      return save.store();
    });
    // The save may be refused before it begins.
    done.catch(close);
    const save: WaitingSave<V> = { value, store, done };
    this.lineOf(key).save = save;
    return done;
  }

  /** Changes keys in any other way. */
  write<R>(keys: readonly string[], work: () => Promise<R>): Promise<R> {
    const written = this.after(keys, "callsEnded", work);
    for (const key of keys) {
      const line = this.enter(key, written);
      line.writesEnded = line.callsEnded;
      line.save = undefined;
    }
    return written;
  }

  /** Waits for the earlier writes of a key. Later calls don't wait for the caller. */
  writesOf(key: string): Promise<void> {
    return this.lines.get(key)?.writesEnded ?? ENDED;
  }

  /** Waits for the earlier calls of all keys with a prefix. Later calls don't wait for the caller. */
  async callsWith(prefix: string): Promise<void> {
    const lines = [...this.lines].filter(([key]) => key.startsWith(prefix));
    await Promise.all(lines.map(([, line]) => line.callsEnded));
  }

  private async after<R>(
    keys: readonly string[],
    earlier: "callsEnded" | "writesEnded",
    work: () => Promise<R>,
  ): Promise<R> {
    const since = this.slots.now();
    await Promise.all(keys.map((key) => this.lines.get(key)?.[earlier]));
    this.slots.refuseAfterOutage(since);
    return work();
  }

  private enter(key: string, call: Promise<unknown>): Line<V> {
    const line = this.lineOf(key);
    const leave = () => {
      line.calls -= 1;
      if (line.calls === 0) this.lines.delete(key);
    };
    const ended = call.then(leave, leave);
    line.callsEnded = line.calls === 0 ? ended : line.callsEnded.then(() => ended);
    line.calls += 1;
    return line;
  }

  private lineOf(key: string): Line<V> {
    let line = this.lines.get(key);
    if (!line) {
      line = { calls: 0, callsEnded: ENDED, writesEnded: ENDED, save: undefined };
      this.lines.set(key, line);
    }
    return line;
  }
}
