// Calls with many keys, as batches that are repeated until each key has had its answer.

import { inRequests, type Operation, type Result } from "./batches.js";
import { isForNow, NOT_UNIQUE } from "./core/answer.js";
import type { Task } from "./core/task.js";
import type { Entry } from "./entry.js";
import {
  MaybeWritten,
  NotUnique,
  Refused,
  SomeFailed,
  StarlingError,
  Unavailable,
} from "./errors.js";
import { type Freshness, freshness, type ReadOptions } from "./options.js";
import { begin, type Origin, sendBatch } from "./scope.js";
import { type Listed, parseJson } from "./seen.js";
import type { Request } from "./transport.js";

const FIRST_PAUSE_MS = 50;
const LONGEST_PAUSE_MS = 1_000;
const NAMED_KEYS = 10;
/** Statuses that concern only one request: it is malformed, or too large. */
const OF_ONE_REQUEST = new Set([400, 413]);

/** An operation and its latest result. */
export interface Progress {
  readonly operation: Operation;
  result?: Result & Listed;
  isInDoubt: boolean;
  error?: Error;
}

/** A multi-key call. */
export interface Many {
  readonly call: "putMany" | "getMany" | "deleteMany";
  readonly bucket: string;
  readonly operations: AsyncIterable<Operation>;
  readonly options: ReadOptions;
}

/** Does all operations. Those that can't be done have an `error`. */
export async function run(origin: Origin, many: Many): Promise<Progress[]> {
  const all: Progress[] = [];
  let givenUp: Error | undefined;
  for await (const operations of inRequests(many.operations, origin.session !== undefined)) {
    const chunk = operations.map((operation): Progress => ({ operation, isInDoubt: false }));
    if (givenUp) for (const progress of chunk) progress.error = givenUp;
    else givenUp = await runChunk(origin, many, chunk);
    // Drop completed writes, which may be large.
    all.push(...(many.call === "getMany" ? chunk : chunk.filter(({ error }) => error)));
  }
  return all;
}

/**
 * Sends operations until each has ended. Returns an error if none succeeded. Later batches are then not sent, because
 * each would also use up its whole timeout.
 */
async function runChunk(
  origin: Origin,
  many: Many,
  chunk: readonly Progress[],
): Promise<Error | undefined> {
  let left = chunk;
  while (left.length > 0) {
    const label = `${many.call} with ${left.length} keys of ${many.bucket}`;
    const task = begin(origin, many.call, label, many.options);
    try {
      left = await advance(origin, many, left, task);
    } catch (error) {
      if (!(error instanceof StarlingError) || many.options.signal?.aborted) throw error;
      for (const progress of left) progress.error = errorOf(progress, error, task);
      return left.length === chunk.length ? notTried(error) : undefined;
    }
  }
  return undefined;
}

/** The error for the remaining operations. `undefined` if the failure was specific to one request. */
function notTried(error: StarlingError): StarlingError | undefined {
  if (!(error instanceof Refused)) return new Unavailable(`not tried, because: ${error.message}`);
  return OF_ONE_REQUEST.has(error.status ?? 0) ? undefined : error;
}

/** Sends operations until some of them have ended. Returns the others. */
async function advance(
  origin: Origin,
  many: Many,
  sent: readonly Progress[],
  task: Task,
): Promise<readonly Progress[]> {
  const { transport } = origin;
  const request: Request = {
    method: "POST",
    path: "/v1/batch",
    parameters: { ...levelOf(origin, many), timeout: true } as const,
    headers: { "Content-Type": "application/json" },
    ...(many.call === "getMany"
      ? { work: "getMany" }
      : { work: "writeMany", id: transport.world.id() }),
  };
  const batch = { bucket: many.bucket, operations: sent.map(({ operation }) => operation) };
  for (let round = 0; ; round += 1) {
    const answer = await sendBatch(origin, batch, request, task);
    let results: readonly (Result & Listed)[];
    try {
      ({ results } = parseJson<{ results: readonly (Result & Listed)[] }>(answer));
    } catch (error) {
      // An unreadable response, such as an HTML page, leaves writes in doubt.
      task.isInDoubt ||= many.call !== "getMany";
      throw error;
    }
    if (results.length !== sent.length) {
      const message = `${task.label}: ${results.length} results for ${sent.length} operations`;
      throw new Refused(message, { maybeApplied: many.call !== "getMany" });
    }
    const left = sent.filter((progress, index) => !settle(progress, results[index], task));
    if (left.length < sent.length) return left;
    // Rate limits apply per node, so try the other nodes first.
    const isLimited = left.every(({ result }) => result?.code === "rate-limited");
    if (isLimited && (round + 1) % transport.urls.length !== 0) continue;
    const waits = left.flatMap(({ result }) => result?.retry_after ?? []);
    const ownMs = Math.min(FIRST_PAUSE_MS * 2 ** round, LONGEST_PAUSE_MS);
    const pauseMs =
      (waits.length > 0 ? Math.min(...waits) * 1_000 : 0) + ownMs * transport.world.random();
    if (task.failsFast || !task.hasTimeAfter(pauseMs, transport.world.now())) {
      throw task.outOfTime(String(left[0]?.result?.detail), {});
    }
    await transport.pause(pauseMs, task);
  }
}

/** Records a result. Returns whether it is final. */
function settle(progress: Progress, result: (Result & Listed) | undefined, task: Task): boolean {
  if (!result) return false;
  progress.result = result;
  progress.isInDoubt ||= task.isInDoubt || result.maybe_applied === true;
  const { status, code, detail } = result;
  if (isForNow(status)) return false;
  if (status >= 400 && code !== "not-found") {
    const message = `${progress.operation.key}: ${status} ${code}: ${detail}`;
    const failure = { status, code, maybeApplied: progress.isInDoubt };
    progress.error =
      code === NOT_UNIQUE
        ? new NotUnique(message, result.index ?? "", failure)
        : new Refused(message, failure);
  }
  return true;
}

/** The error of a key that was still open at the timeout. Prefers the details of its own last result. */
function errorOf(progress: Progress, end: StarlingError, task: Task): StarlingError {
  const { result, operation } = progress;
  const detail = result?.detail ?? end.message;
  const maybeApplied = progress.isInDoubt || task.isInDoubt;
  const { requestId } = end;
  const failure = {
    status: result?.status,
    code: result?.code ?? end.code,
    requestId,
    maybeApplied,
  };
  if (maybeApplied)
    return new MaybeWritten(`${operation.key} may have been written: ${detail}`, failure);
  return end instanceof Refused ? end : new Unavailable(`${operation.key}: ${detail}`, failure);
}

function levelOf({ defaults }: Origin, { call, options }: Many): Freshness {
  if (call === "getMany") return freshness(options, defaults);
  return { consistency: options.consistency ?? defaults.consistency };
}

/** Throws if any operation has failed. `done` are the entries that were read all the same. */
export function check<T>(all: readonly Progress[], done: readonly Entry<T>[] = []): void {
  const errors = new Map<string, Error>();
  for (const { operation, error } of all) {
    // A key can come twice. Its later error must not hide that its earlier write may count.
    const earlier = errors.get(operation.key);
    const isInDoubt = earlier instanceof StarlingError && earlier.maybeApplied;
    if (error && !isInDoubt) errors.set(operation.key, error);
  }
  if (errors.size === 0) return;
  const names = [...errors.keys()].slice(0, NAMED_KEYS).map((key) => JSON.stringify(key));
  const more = errors.size > NAMED_KEYS ? ` and ${errors.size - NAMED_KEYS} more` : "";
  const [first] = errors.values();
  const message = `${errors.size} keys have failed, all others are done: ${names.join(", ")}${more}. The first one: ${first?.message}`;
  throw new SomeFailed(message, errors, done);
}
