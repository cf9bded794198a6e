// Read, change, write; and again if another writer was faster.

import { toStore } from "./attributes.js";
import type { Task } from "./core/task.js";
import { type Entry, type ExistingEntry, type MissingEntry, read } from "./entry.js";
import { Conflict, Refused } from "./errors.js";
import { type Key, keyText, nameOf } from "./keys.js";
import type { WriteOptions } from "./options.js";
import { get } from "./reading.js";
import { encode, type Scope } from "./scope.js";
import { nothing, type Seen } from "./seen.js";
import type { Transport } from "./transport.js";
import { type Encoded, isSame } from "./values/codec.js";
import { unchanged, write, written } from "./writing.js";

const FIRST_PAUSE_MS = 5;
const LONGEST_PAUSE_MS = 200;

/** The argument of an `update` function, which modifies or replaces `value`. */
export type Draft<V, T = V> = Editable<ExistingEntry<T>> | Editable<MissingEntry<V, T>>;

type Editable<E extends Entry<unknown>> = Omit<E, "value"> & {
  value: E["value"];
  /** Deletes the key, whatever `value` is. */
  delete(): void;
};

/** The arguments of `update`. */
export interface Update<T, V> {
  readonly key: Key;
  /** Runs again if another writer was faster. */
  readonly change: (entry: Draft<V, T>) => unknown;
  readonly options: WriteOptions;
}

/** The effect of an update function: no change, a new value, or a deletion. */
type Change<T> = undefined | { readonly value: T; readonly encoded: Encoded } | "delete";

/** Changes a key by a function, once its turn has come. Returns the entry as it is then. */
export async function update<T extends V, V>(
  scope: Scope<T, V>,
  task: Task,
  what: Update<T, V>,
): Promise<Entry<V, T>> {
  const { transport } = scope;
  const leave = await transport.turn(nameOf(scope.kind.bucket, keyText(what.key)), task);
  try {
    return await attempt(scope, task, what);
  } finally {
    leave();
  }
}

/** Reads, changes and writes until no other writer was faster. */
async function attempt<T extends V, V>(
  scope: Scope<T, V>,
  task: Task,
  { key, change: run, options }: Update<T, V>,
): Promise<Entry<V, T>> {
  const { world } = scope.transport;
  for (let lost = 0; ; lost += 1) {
    const seen = await get(scope, task, { key, options });
    const entry = read(scope.kind, seen);
    if (entry.exists && entry.etag === undefined) {
      throw new Refused(`${task.label}: the answer came without its ETag: does a proxy remove it?`);
    }
    const began = world.now();
    const change = await changeOf(scope, { seen, entry }, run);
    // Time spent in the caller's function does not count towards the timeout.
    task.extend(world.now() - began);
    if (change === undefined) return entry;
    if (change !== "delete" && seen.rareEncoding && typeof change.encoded !== "string") {
      throw new TypeError(
        `${task.label}: the value is compressed (${seen.rareEncoding}), and the client can't tell whether the new bytes are too: write them with put or db.request`,
      );
    }
    try {
      return await store(scope, task, { key, change, entry, options });
    } catch (error) {
      if (!(error instanceof Conflict)) throw error;
      await afterLoss(scope.transport, task, lost, error);
    }
  }
}

/** Waits before the next attempt after another writer was faster. Throws if there is no time for one. */
export async function afterLoss(
  transport: Transport,
  task: Task,
  lost: number,
  error: Conflict,
): Promise<void> {
  const { world } = transport;
  const pauseMs = Math.min(FIRST_PAUSE_MS * 2 ** lost, LONGEST_PAUSE_MS) * world.random();
  if (!task.hasTimeAfter(pauseMs, world.now())) {
    throw task.outOfTime("Other writers were faster each time", error);
  }
  await transport.pause(pauseMs, task);
}

async function store<T extends V, V>(
  scope: Scope<T, V>,
  task: Task,
  what: {
    readonly key: Key;
    readonly change: Exclude<Change<T>, undefined>;
    readonly entry: Entry<V, T>;
    readonly options: WriteOptions;
  },
): Promise<Entry<V, T>> {
  const { key, change, entry } = what;
  const condition = unchanged(entry);
  if (change === "delete") {
    await write(scope, task, { method: "DELETE", key, condition, options: what.options });
    return read(scope.kind, nothing(entry.key));
  }
  // A value keeps its expiry, unless the bucket or the call says how long values live.
  const ttl = what.options.ttl ?? scope.defaults.ttl ?? (entry.exists ? "keep" : undefined);
  const options = { ...what.options, ttl };
  const value = change.encoded;
  const attributes = toStore(entry, scope.kind.codec.contentType);
  const put = { method: "PUT", key, value, attributes, condition, options } as const;
  return written(key, change.value, attributes, await write(scope, task, put));
}

/** Runs the function, and detects its effect. */
async function changeOf<T extends V, V>(
  { kind }: Scope<T, V>,
  { seen, entry }: { readonly seen: Seen; readonly entry: Entry<V, T> },
  run: Update<T, V>["change"],
): Promise<Change<T>> {
  const encoded = (value: V) =>
    value === undefined ? undefined : encode(kind, entry.key, value as T);
  const before = encoded(entry.value);
  let isDeleted = false;
  const deletion = () => {
    isDeleted = true;
  };
  const draft: Draft<V, T> = { ...entry, delete: deletion };
  const returned = await run(draft);
  if (isDeleted) return entry.exists ? "delete" : undefined;
  const after = encoded(draft.value);
  const name = nameOf(kind.bucket, entry.key);
  const misunderstood = () =>
    new TypeError(
      `the function for ${name} returned something that is not in its value, and changed nothing: assign to entry.value, and return nothing`,
    );
  if (after === undefined) {
    if (before === undefined && returned !== undefined) throw misunderstood();
    if (before === undefined) return undefined;
    throw new TypeError(`update left ${name} without a value; entry.delete() deletes it`);
  }
  const isChanged = before === undefined || !isSame(before, after);
  // An assignment expression returns the assigned value, even if it changes nothing.
  if (!isChanged && returned !== undefined && !isWithin(draft.value, returned)) {
    throw misunderstood();
  }
  // Merged siblings are written back even if the function changes nothing.
  if (!isChanged && seen.versions < 2) return undefined;
  return { value: draft.value as T, encoded: after };
}

/** Whether `sought` is `value` or is nested in it: as the same object, or as an equal primitive. */
function isWithin(value: unknown, sought: unknown): boolean {
  if (value === sought) return true;
  if (typeof value !== "object" || value === null) return false;
  if (value instanceof Uint8Array) return value.includes(sought as number);
  return Object.values(value).some((part) => isWithin(part, sought));
}
