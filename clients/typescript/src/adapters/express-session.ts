// The store for express-session and @fastify/session.

import expressSession from "express-session";
import { checkOptions, type Duration, milliseconds } from "../options.js";
import { Backend, clientOf, merge, type Nodes } from "./backend.js";
import { StoredSession } from "./sessions.js";

/** The options of a `SessionStore`. */
export interface SessionStoreOptions {
  /** `"express-sessions"` by default. */
  readonly bucket?: string | undefined;
  /** The lifetime of an idle session whose cookie has no expiry: `"1d"` by default. */
  readonly ttl?: Duration | undefined;
}

// biome-ignore lint/suspicious/noExplicitAny: Express and Fastify each have their own type of session.
type Callback = (error: unknown, session?: any) => void;

/** Keeps sessions in Starling. A destroyed session stays destroyed, even if a slower request saves it. */
export class SessionStore extends expressSession.Store {
  private readonly backend: Backend<string>;
  private readonly ttlMs: number;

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
    this.run(id, callback, (stored) => stored.get());
  }

  override set(id: string, session: object, callback?: Callback): void {
    this.run(id, callback, (stored) => stored.set(JSON.stringify(session)));
  }

  /** For Fastify. Fails with the code `ENOENT` if the session was destroyed or regenerated. */
  compareAndSet(id: string, generation: string, session: object, callback?: Callback): void {
    this.run(id, callback, (stored) => stored.compareAndSet(generation, JSON.stringify(session)));
  }

  override touch(id: string, session: object, callback?: Callback): void {
    this.run(id, callback, (stored) => stored.touch(session));
  }

  override destroy(id: string, callback?: Callback): void {
    this.run(id, callback, (stored) => stored.destroy());
  }

  /** Calls back outside the promise, so that a callback that throws is an ordinary uncaught exception. */
  private run(
    id: string,
    callback: Callback | undefined,
    work: (stored: StoredSession) => Promise<unknown>,
  ): void {
    const done = callback ?? warn;
    this.backend
      .use((bucket) => work(new StoredSession(bucket, id, this.ttlMs)))
      .then(
        (result) => queueMicrotask(() => done(null, result)),
        (error: unknown) => queueMicrotask(() => done(error)),
      );
  }
}

/** Keeps a failed logout from passing unnoticed if the application gave no callback. */
function warn(error: unknown): void {
  if (error) console.warn(`starling: ${error}`);
}
