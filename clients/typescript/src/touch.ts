// A new time to live for a value that stays as it is.

import { toStore } from "./attributes.js";
import { HAS_SIBLINGS } from "./core/answer.js";
import type { Task } from "./core/task.js";
import { read } from "./entry.js";
import { Conflict, Refused } from "./errors.js";
import type { Key } from "./keys.js";
import type { CallOptions, Ttl } from "./options.js";
import { get } from "./reading.js";
import { encode, type Scope } from "./scope.js";
import { afterLoss } from "./update.js";
import { type Condition, unchanged, write } from "./writing.js";

/** The arguments of `touch`. */
export interface Touch {
  readonly key: Key;
  readonly condition: Condition | undefined;
  readonly options: CallOptions & { readonly ttl: Ttl };
}

/** Sets when a value expires. Returns whether there is one. */
export async function touch<T extends V, V>(
  scope: Scope<T, V>,
  task: Task,
  what: Touch,
): Promise<boolean> {
  for (let lost = 0; ; lost += 1) {
    try {
      return (await write(scope, task, { ...what, method: "PATCH" })).status !== 404;
    } catch (error) {
      if (!(error instanceof Refused && error.code === HAS_SIBLINGS)) throw error;
    }
    try {
      return await merge(scope, task, what);
    } catch (error) {
      if (!(error instanceof Conflict) || what.condition) throw error;
      await afterLoss(scope.transport, task, lost, error);
    }
  }
}

/** Writes siblings as one value. Nodes can't, as they don't know how to merge them. */
async function merge<T extends V, V>(
  scope: Scope<T, V>,
  task: Task,
  { key, condition, options }: Touch,
): Promise<boolean> {
  const entry = read(scope.kind, await get(scope, task, { key, options }));
  if (!entry.exists) return false;
  const value = encode(scope.kind, key, entry.value);
  const only = condition ?? unchanged(entry);
  const attributes = toStore(entry, scope.kind.codec.contentType);
  await write(scope, task, { method: "PUT", key, value, attributes, condition: only, options });
  return true;
}
