// Follows the changes of a bucket, and waits for the change of one key.

import { type Answer, isMissing } from "./core/answer.js";
import type { Task } from "./core/task.js";
import { type Entry, read } from "./entry.js";
import { Unavailable } from "./errors.js";
import { type Key, keyPath, nameOf, toBytes } from "./keys.js";
import {
  type CallOptions,
  type ChangesOptions,
  type Duration,
  milliseconds,
  readLevel,
} from "./options.js";
import { allUnpacked, unpacked } from "./packing.js";
import { begin, type Scope, send } from "./scope.js";
import { fromAnswer, fromListed, type Listed, parseJson } from "./seen.js";
import type { Request, Transport } from "./transport.js";

/** How long one request waits. A node that hangs is noticed only after this time. */
const POLL_MS = 15_000;
/** Nodes count in milliseconds. */
const LEAST_MS = 2;
const PAUSE_MS = 250;
/** A position grows with the cluster, and proxies limit the length of a URL. */
const MAX_URL_POSITION_CHARS = 2_000;

/** Keys that have changed, each in its latest state. */
export interface ChangePage<V, T = V> extends Iterable<Entry<V, T>> {
  /** The changed keys. For a deleted key, `exists` is false. There may be none. */
  readonly entries: readonly Entry<V, T>[];
  /** The position after this page. Store it once the page is handled, and pass it as `since`. */
  readonly next: string;
  /** A copy of all keys begins. Once `caughtUp` is true, keys that have not come since are gone. */
  readonly reset: boolean;
  /** No further change is waiting. */
  readonly caughtUp: boolean;
}

/** A page as nodes send it. */
interface SentPage {
  readonly changes: readonly Listed[];
  readonly next: string;
  readonly reset: boolean;
  readonly caught_up: boolean;
}

/** Reads one page of changes after the other, through any node. */
export async function* changes<T extends V, V>(
  scope: Scope<T, V>,
  prefix: Key,
  options: ChangesOptions,
): AsyncGenerator<ChangePage<V, T>, void, undefined> {
  const { kind, transport } = scope;
  const beginning = toBytes(prefix);
  let since = options.since || "now";
  // The first request does not wait. If its node died, the changes since "now" would be missed.
  let waitMs = 0;
  for (;;) {
    const task = begin(scope, "changes", `changes of ${kind.bucket}`, options);
    task.extend(waitMs);
    const request = {
      path: `/v1/changes/${kind.bucket}`,
      parameters: {
        prefix: beginning.length > 0 ? beginning : undefined,
        values: "true",
        timeout: true,
      } as const,
      waitsUntil: transport.world.now() + waitMs,
    };
    let page: SentPage;
    try {
      page = parseJson<SentPage>(await sendWithPosition(transport, request, since, task));
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
      transport.log.warn?.(`starling: the changes are requested again: ${error.message}`);
      await transport.pause(PAUSE_MS, task);
      continue;
    }
    const { next, reset, caught_up: caughtUp } = page;
    const changed = await allUnpacked(page.changes.map((change) => fromListed(change)));
    const entries = changed.map((seen) => read(kind, seen));
    // Too few replicas are up.
    if (entries.length === 0 && !caughtUp && next === since) await transport.pause(PAUSE_MS, task);
    since = next;
    waitMs = caughtUp ? POLL_MS : 0;
    yield { entries, next, reset, caughtUp, [Symbol.iterator]: () => entries[Symbol.iterator]() };
  }
}

function sendWithPosition(
  transport: Transport,
  request: Omit<Request, "method">,
  since: string,
  task: Task,
): Promise<Answer> {
  if (since.length > MAX_URL_POSITION_CHARS) {
    const headers = { "Content-Type": "text/plain" };
    return transport.send({ ...request, method: "POST", headers, body: since }, task);
  }
  const parameters = { ...request.parameters, since };
  return transport.send({ ...request, method: "GET", parameters }, task);
}

/** Returns the key's new entry, or `entry` itself if the key has not changed in time. */
export async function wait<T extends V, V>(
  scope: Scope<T, V>,
  entry: Entry<V, T>,
  time: Duration,
  options: CallOptions,
): Promise<Entry<V, T>> {
  if (typeof entry?.key !== "string") {
    throw new TypeError(
      `wait takes an entry that was read or written, not ${entry}: use get(key) first`,
    );
  }
  const { kind, defaults, transport } = scope;
  const { world } = transport;
  const end = world.now() + milliseconds("the time to wait", time);
  const { key, exists, etag } = entry;
  // A missing ETag means that the write met another write.
  const hasChanged = exists && etag === undefined;
  for (;;) {
    const task = begin(scope, "wait", `wait for ${nameOf(kind.bucket, key)}`, options);
    const waitMs = hasChanged ? 0 : Math.max(0, Math.min(end - world.now(), POLL_MS));
    task.extend(waitMs);
    const request = {
      method: "GET",
      path: keyPath(kind.bucket, key),
      parameters: {
        consistency: readLevel(options.consistency ?? defaults.consistency),
        timeout: true,
      } as const,
      headers: exists && etag ? { "If-None-Match": etag } : {},
      waitsUntil: world.now() + waitMs,
    };
    const answer = await send(scope, key, request, task);
    if (answer.status !== 304 && (exists || !isMissing(answer))) {
      const changed = read(kind, await unpacked(fromAnswer(key, answer)));
      // Throws where there is no single value.
      void changed.value;
      return changed;
    }
    if (end - world.now() < LEAST_MS) return entry;
    // The node is stopping, and responds without waiting.
    if (world.now() < request.waitsUntil - PAUSE_MS) await transport.pause(PAUSE_MS, task);
  }
}
