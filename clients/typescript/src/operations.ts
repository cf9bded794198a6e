// The per-key operations of multi-key calls.

import { type Operation, operation } from "./batches.js";
import { type Entry, read } from "./entry.js";
import { StarlingError } from "./errors.js";
import { type Key, nameOf } from "./keys.js";
import type { Progress } from "./many.js";
import type { ReadOptions, WriteOptions } from "./options.js";
import { allUnpacked } from "./packing.js";
import { get } from "./reading.js";
import { begin, encode, type Scope } from "./scope.js";
import { fromListed, nothing, type Seen } from "./seen.js";

/** Anything that `for await` accepts, such as an array, a `Map` or a generator. */
export type Each<T> = Iterable<T> | AsyncIterable<T>;

/** Yields a PUT for each item. */
export async function* puts<T, V>(
  { kind, defaults, transport }: Scope<T, V>,
  items: Each<readonly [Key, T]>,
  options: WriteOptions,
): AsyncGenerator<Operation, void, undefined> {
  const ttl = options.ttl ?? defaults.ttl;
  for await (const [key, value] of items) {
    const fields = [kind.codec.field(encode(kind, key, value)), idField(transport.world.id())];
    if (ttl !== undefined) fields.push(`"ttl":${JSON.stringify(ttl)}`);
    yield operation("PUT", kind.bucket, key, fields);
  }
}

/** Rejects a single key, because each of its characters or bytes would be treated as a key. */
function checkKeys(keys: Each<Key>): void {
  if (typeof keys === "string" || keys instanceof Uint8Array) {
    throw new TypeError("many keys come in a list, and not as one key");
  }
}

/** Yields a GET for each key. */
export async function* gets<T, V>(
  { kind }: Scope<T, V>,
  keys: Each<Key>,
): AsyncGenerator<Operation, void, undefined> {
  checkKeys(keys);
  for await (const key of keys) yield operation("GET", kind.bucket, key);
}

/** Yields a DELETE for each key. */
export async function* deletes<T, V>(
  { kind, transport }: Scope<T, V>,
  keys: Each<Key>,
): AsyncGenerator<Operation, void, undefined> {
  checkKeys(keys);
  for await (const key of keys) {
    yield operation("DELETE", kind.bucket, key, [idField(transport.world.id())]);
  }
}

/** The entries of the keys that were read. */
export async function found<T extends V, V>(
  scope: Scope<T, V>,
  all: readonly Progress[],
  options: ReadOptions,
): Promise<Entry<V, T>[]> {
  const seen: Seen[] = [];
  for (const progress of all) {
    const { operation, result, error } = progress;
    const { key } = operation;
    if (result?.status === 413) seen.push(...(await readAlone(scope, progress, options)));
    else if (error) continue;
    else if (result && result.status !== 404) seen.push(fromListed(result, key));
    else seen.push(nothing(key, result?.staleness));
  }
  return (await allUnpacked(seen)).map((one) => read(scope.kind, one));
}

/** Reads a value that does not fit the response to a batch. If that fails, it notes the error and returns none. */
async function readAlone<T, V>(
  scope: Scope<T, V>,
  progress: Progress,
  options: ReadOptions,
): Promise<Seen[]> {
  const { key } = progress.operation;
  const task = begin(scope, "get", `get ${nameOf(scope.kind.bucket, key)}`, options);
  delete progress.error;
  try {
    return [await get(scope, task, { key, options })];
  } catch (error) {
    if (!(error instanceof StarlingError)) throw error;
    progress.error = error;
    return [];
  }
}

function idField(id: string): string {
  return `"idempotency_key":"${id}"`;
}
