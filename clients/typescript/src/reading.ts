// Reads of one key.

import type { Task } from "./core/task.js";
import { type Key, keyPath, keyText } from "./keys.js";
import { freshness, type ReadOptions } from "./options.js";
import { unpacked } from "./packing.js";
import { type Scope, send } from "./scope.js";
import { fromAnswer, type Seen } from "./seen.js";

/** Reads a key. */
export async function get<T, V>(
  scope: Scope<T, V>,
  task: Task,
  { key, options }: { readonly key: Key; readonly options: ReadOptions },
): Promise<Seen> {
  const parameters = { ...freshness(options, scope.defaults), timeout: true } as const;
  const path = keyPath(scope.kind.bucket, key);
  const answer = await send(scope, key, { method: "GET", path, parameters, work: "get" }, task);
  return unpacked(fromAnswer(keyText(key), answer));
}
