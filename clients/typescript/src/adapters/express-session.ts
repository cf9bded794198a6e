// The store for express-session and @fastify/session.

import expressSession from "express-session";
import { checkOptions, type Duration, milliseconds } from "../options.js";
import { Backend, clientOf, merge, type Nodes } from "./backend.js";
import {
  fromStored,
  generationIn,
  keysOf,
  remainingMs,
  StoredSession,
  toStored,
} from "./sessions.js";

/** The options of a `SessionStore`. */
export interface SessionStoreOptions {
  /** `"express-sessions"` by default. */
  readonly bucket?: string | undefined;
  /** The lifetime of an idle session whose cookie has no expiry: `"1d"` by default. */
  readonly ttl?: Duration | undefined;
}

// biome-ignore lint/suspicious/noExplicitAny: Express and Fastify each have their own type of session.
type Callback = (error: unknown, session?: any) => void;

/** A touch is skipped unless it extends a session by this share of its lifetime. */
const LEAST_EXTENSION = 0.02;

/** A touch follows the read of the same request, so only the latest reads matter. */
const MOST_EXPIRIES = 4_096;

/** Keeps sessions in Starling. A destroyed session stays destroyed, even if a slower request saves it. */
export class SessionStore extends expressSession.Store {
  private readonly backend: Backend<string>;
  private readonly ttlMs: number;
  /** When the sessions expire that were read last, by their ids. */
  private readonly expiries = new Map<string, number>();

  constructor(nodes: Nodes, options: SessionStoreOptions = {}) {
    super();
    // This comes first, because the error of `checkOptions` advises "none", which sessions don't allow.
    this.ttlMs = milliseconds("ttl", options?.ttl ?? "1d");
    checkOptions("SessionStore", options, ["bucket", "ttl"]);
    const { bucket = "express-sessions" } = options;
    // `db.json` would refuse some sessions that `JSON.stringify` accepts.
    this.backend = new Backend(clientOf("SessionStore", nodes), bucket, (db) =>
      db.text(bucket, { consistency: "quorum", merge }),
    );
  }

  override get(id: string, callback: Callback): void {
    callBack(callback, async () => {
      const json = await this.backend.order.read(id, () => this.find(id));
      return json === undefined ? null : fromStored(id, json);
    });
  }

  override set(id: string, session: object, callback?: Callback): void {
    callBack(callback, async () => {
      const json = toStored(id, session);
      const store = () => this.change(id, (stored) => stored.set(json));
      // A marker may hide a generation, so a later read can't take its value from this save.
      if (generationIn(json) === undefined) await this.backend.order.save(id, json, store);
      else await this.backend.order.write([id], store);
    });
  }

  /** For Fastify. Fails with the code `ENOENT` if the session was destroyed or regenerated. */
  compareAndSet(id: string, generation: string, session: object, callback?: Callback): void {
    callBack(callback, async () => {
      const json = toStored(id, session);
      await this.write(id, (stored) => stored.compareAndSet(generation, json));
    });
  }

  override touch(id: string, session: object, callback?: Callback): void {
    callBack(callback, async () => {
      await this.backend.order.writesOf(id);
      const ms = remainingMs(session, this.ttlMs);
      const extensionMs = Date.now() + ms - (this.expiries.get(id) ?? Number.NEGATIVE_INFINITY);
      if (extensionMs < ms * LEAST_EXTENSION) return;
      await this.change(id, (stored) => stored.touch(session));
    });
  }

  override destroy(id: string, callback?: Callback): void {
    callBack(callback, () => this.write(id, (stored) => stored.destroy()));
  }

  private async find(id: string): Promise<string | undefined> {
    const [live, marker] = await this.backend.reads.read(keysOf(id));
    this.expiries.delete(id);
    if (!live?.exists) return undefined;
    this.expiries.set(id, live.expires?.getTime() ?? Number.POSITIVE_INFINITY);
    const [oldest] = this.expiries.size > MOST_EXPIRIES ? this.expiries.keys() : [];
    if (oldest !== undefined) this.expiries.delete(oldest);
    const hasEnded = marker?.exists === true;
    if (!hasEnded && generationIn(live.value) === undefined) return live.value;
    return this.use(id, (stored) => stored.visible(live.value, hasEnded));
  }

  private write(id: string, work: (stored: StoredSession) => Promise<void>): Promise<void> {
    return this.backend.order.write([id], () => this.change(id, work));
  }

  private change<R>(id: string, work: (stored: StoredSession) => Promise<R>): Promise<R> {
    this.expiries.delete(id);
    return this.use(id, work);
  }

  private use<R>(id: string, work: (stored: StoredSession) => Promise<R>): Promise<R> {
    return this.backend.use((bucket) => work(new StoredSession(bucket, id, this.ttlMs)));
  }
}

/** Calls back outside the promise, so that a callback that throws is an ordinary uncaught exception. */
function callBack(callback: Callback | undefined, work: () => Promise<unknown>): void {
  const done = callback ?? warn;
  work().then(
    (result) => queueMicrotask(() => done(null, result)),
    (error: unknown) => queueMicrotask(() => done(error)),
  );
}

/** Keeps a failed logout from passing unnoticed if the application gave no callback. */
function warn(error: unknown): void {
  if (error) console.warn(`starling: ${error}`);
}
