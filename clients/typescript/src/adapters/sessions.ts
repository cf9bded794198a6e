// Web sessions in a bucket. With `lww`, a slow save could undo a logout, so markers hide ended sessions.

import { hash } from "node:crypto";
import type { Bucket } from "../bucket.js";
import type { Entry } from "../entry.js";
import { Conflict } from "../errors.js";
import { UNITS_MS } from "../options.js";
import type { Draft } from "../update.js";
import { ttlOf } from "./backend.js";
import { retryFailedCondition } from "./failures.js";

/** The fields of a session that the store reads. */
export interface SessionFields {
  readonly cookie?: { readonly expires?: Date | string | null | undefined };
  /** Fastify's `regenerate` keeps the id, and changes the generation. */
  readonly __fastifySessionMetadata?: { readonly generation: string };
}

/** The time by which a marker outlives its session, for slow requests and late replication. */
const MARGIN_MS = UNITS_MS.d;
const MOST_ATTEMPTS = 3;

/** The keys of one session. Its methods take and return stored JSON, as `toStored` makes it. */
export class StoredSession {
  private readonly live: string;
  private readonly ended: string;

  constructor(
    private readonly bucket: Bucket<string, string | undefined>,
    private readonly id: string,
    private readonly defaultTtlMs: number,
  ) {
    [this.live, this.ended] = keysOf(id);
  }

  /** The session's JSON, unless a marker hides it. */
  async visible(json: string, hasEnded: boolean): Promise<string | undefined> {
    if (hasEnded) {
      await this.bucket.delete(this.live);
      return undefined;
    }
    const generation = generationIn(json);
    if (generation === undefined) return json;
    // Don't delete a replaced generation: the key may hold the next one by now.
    return (await this.bucket.get(this.replaced(generation))).exists ? undefined : json;
  }

  /** Returns false if the session has ended or expired. */
  async set(json: string): Promise<boolean> {
    const session: SessionFields = JSON.parse(json);
    const ms = remainingMs(session, this.defaultTtlMs);
    if (ms <= 0) {
      await this.bucket.delete(this.live);
      return false;
    }
    await this.bucket.put(this.live, json, { ttl: ttlOf(ms), contentType: "application/json" });
    return !(await this.deleteIfEnded());
  }

  /** Saves a session of Fastify. Throws `ENOENT` unless the stored one has the expected generation. */
  async compareAndSet(generation: string, json: string): Promise<void> {
    const expected = generation === this.id ? hashOf(this.id) : generation;
    const previous = await this.replace(expected, json);
    // `update` skips an unchanged value, and so would not renew it.
    if (previous.value === json) await this.touch(JSON.parse(json));
    if (this.generationOf(json) !== expected) await this.mark(this.replaced(expected), previous);
    if (await this.deleteIfEnded()) throw gone();
  }

  /** Only extends the expiry, because a slow request may have an outdated cookie. */
  async touch(session: SessionFields): Promise<void> {
    const live = await this.bucket.get(this.live);
    const ms = remainingMs(session, this.defaultTtlMs);
    if (!live.expires || Date.now() + ms <= live.expires.getTime()) return;
    try {
      await this.bucket.touch(this.live, ttlOf(ms), { replaces: live });
    } catch (error) {
      if (!(error instanceof Conflict || retryFailedCondition(error))) throw error;
    }
  }

  /** Writes the marker first. A concurrent save then either sees the marker, or precedes the delete. */
  async destroy(): Promise<void> {
    try {
      await this.mark(this.ended, await this.bucket.get(this.live));
    } finally {
      // A full quota refuses the marker, but allows the delete.
      await this.bucket.delete(this.live);
    }
  }

  /** Returns the entry that was replaced. */
  private async replace(expected: string, json: string): Promise<Entry<unknown>> {
    const options = { ttl: ttlOf(remainingMs(JSON.parse(json), this.defaultTtlMs)) };
    let previous!: Entry<unknown>;
    for (let attempt = 1; ; attempt += 1) {
      // An earlier attempt may have stored the new generation.
      const accepted = attempt === 1 ? [expected] : [expected, this.generationOf(json)];
      const change = (draft: Draft<string | undefined, string>) => {
        if (!draft.exists || !accepted.includes(this.generationOf(draft.value))) throw gone();
        previous = { ...draft };
        draft.value = json;
      };
      try {
        await this.bucket.update(this.live, change, options);
        return previous;
      } catch (error) {
        if (!retryFailedCondition(error) || attempt === MOST_ATTEMPTS) throw error;
      }
    }
  }

  /** Reads the marker after `live`: if another logout has deleted the session, its longer marker is then visible. */
  private async mark(key: string, live: Entry<unknown>): Promise<void> {
    const neededMs = Math.max(lifetimeMs(live), this.defaultTtlMs) + MARGIN_MS;
    const ttl = ttlOf(Math.max(neededMs, lifetimeMs(await this.bucket.get(key))));
    await this.bucket.put(key, "", { ttl });
  }

  private async deleteIfEnded(): Promise<boolean> {
    const { exists } = await this.bucket.get(this.ended);
    if (exists) await this.bucket.delete(this.live);
    return exists;
  }

  private generationOf(json: string): string {
    return generationIn(json) ?? hashOf(this.id);
  }

  private replaced(generation: string): string {
    return `replaced/${hashOf(this.id)}/${hashOf(generation)}`;
  }
}

/** The keys of a session's value, and of the marker of its end. */
export function keysOf(id: string): [live: string, ended: string] {
  const name = hashOf(id);
  return [`live/${name}`, `ended/${name}`];
}

/** Keys appear in errors, logs and the web UI. With a hash, nobody can make a cookie from them. */
function hashOf(id: string): string {
  return hash("sha256", id);
}

/** Converts a session to JSON without its id, which Fastify uses as the first generation. */
export function toStored(id: string, session: object): string {
  const json = JSON.stringify(session);
  if (generationIn(json) !== id) return json;
  return JSON.stringify(withGeneration(JSON.parse(json), hashOf(id)));
}

/** Reverses `toStored`. */
export function fromStored(id: string, json: string): object {
  const session: SessionFields = JSON.parse(json);
  const generation = session.__fastifySessionMetadata?.generation;
  return generation !== undefined && generation === hashOf(id)
    ? withGeneration(session, id)
    : session;
}

function withGeneration(session: SessionFields, generation: string): SessionFields {
  return {
    ...session,
    __fastifySessionMetadata: { ...session.__fastifySessionMetadata, generation },
  };
}

/** How long a session should live from now on. */
export function remainingMs({ cookie }: SessionFields, defaultTtlMs: number): number {
  return cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : defaultTtlMs;
}

/** The generation of a session of Fastify. */
export function generationIn(json: string): string | undefined {
  // Most sessions have none, and need not be parsed.
  if (!json.includes("__fastifySessionMetadata")) return undefined;
  return (JSON.parse(json) as SessionFields).__fastifySessionMetadata?.generation;
}

/** The `ttl` with which an entry was written. */
function lifetimeMs({ exists, expires, modified = new Date() }: Entry<unknown>): number {
  if (!exists) return 0;
  return expires ? expires.getTime() - modified.getTime() : Number.POSITIVE_INFINITY;
}

function gone(): Error {
  return Object.assign(new Error("the session has ended, or was regenerated"), { code: "ENOENT" });
}
