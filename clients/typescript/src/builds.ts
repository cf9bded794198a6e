// Lets `configure` wait for the indexes that it declares.

import { INDEX_BUILDING } from "./core/answer.js";
import type { Task } from "./core/task.js";
import { Refused, StarlingError, Unavailable } from "./errors.js";
import type { IndexDefinition, IndexState, Properties } from "./properties.js";
import type { Scope } from "./scope.js";
import { parseJson } from "./seen.js";

const INDEX_FAILED = "index-failed";
const POLL_MS = 1_000;

export async function readProperties<T, V>(scope: Scope<T, V>, task: Task): Promise<Properties> {
  const request = { method: "GET", path: `/v1/buckets/${scope.kind.bucket}`, parameters: {} };
  return parseJson<Properties>(await scope.transport.send(request, task));
}

/** Whether a patch leaves the definition of an index as it is. `null` stands for no index. */
export function hasIndex(
  current: Properties,
  name: string,
  wanted: IndexDefinition | null,
): boolean {
  // An index may be named `constructor`.
  const index = new Map(Object.entries(current.indexes ?? {})).get(name);
  if (!wanted || !index) return wanted === null && !index;
  const {
    fields = index.fields,
    unique = index.unique,
    prefix = index.prefix,
    ...unknown
  } = wanted;
  return (
    JSON.stringify(fields) === JSON.stringify(index.fields) &&
    (unique ?? false) === (index.unique ?? false) &&
    (prefix ?? "") === (index.prefix ?? "") &&
    Object.keys(unknown).length === 0
  );
}

/**
 * The first index that a patch declares, and that has this state. An index with another definition counts as `building`:
 * the node may not know the declaration yet.
 */
export function indexInState(
  patch: Properties,
  current: Properties,
  state: IndexState,
): string | undefined {
  const states = new Map(Object.entries(current.index_states ?? {}));
  const stateOf = (name: string, wanted: IndexDefinition) =>
    (hasIndex(current, name, wanted) && states.get(name)) || "building";
  const named = Object.entries(patch.indexes ?? {});
  return named.find(([name, wanted]) => wanted && stateOf(name, wanted) === state)?.[0];
}

/** Returns the bucket's properties once all indexes that the patch declares are ready. */
export async function untilBuilt<T, V>(
  scope: Scope<T, V>,
  patch: Properties,
  first: Properties,
  task: Task,
): Promise<Properties> {
  const { transport } = scope;
  // The change is settled, even if the response to an earlier try was lost.
  task.isInDoubt = false;
  for (let current = first; ;) {
    const failed = indexInState(patch, current, "failed");
    if (failed !== undefined) throw await failure(scope, failed, task);
    const building = indexInState(patch, current, "building");
    if (building === undefined) return current;
    if (!task.hasTimeAfter(POLL_MS, transport.world.now())) throw unfinished(building, task);
    await transport.pause(POLL_MS, task);
    try {
      current = await readProperties(scope, task);
    } catch (error) {
      throw error instanceof Unavailable ? unfinished(building, task, error) : error;
    }
  }
}

/** Queries the index to learn the two duplicate keys. That fails without the right `read`. */
async function failure<T, V>(scope: Scope<T, V>, index: string, task: Task): Promise<unknown> {
  const path = `/v1/index/${scope.kind.bucket}/${index}`;
  try {
    await scope.transport.send({ method: "GET", path, parameters: { limit: "1" } }, task);
  } catch (error) {
    if (!(error instanceof StarlingError) || error.code === INDEX_FAILED) return error;
  }
  const message = `${task.label}: index ${index} has failed, because two keys have the same values. Change one of them, and declare the index again`;
  return new Refused(message, { status: 409, code: INDEX_FAILED });
}

function unfinished(index: string, task: Task, cause?: Error): StarlingError {
  const more = cause ? ` (${cause.message})` : "";
  const reason = `Index ${index} is being built${more}. Call configure again to wait longer`;
  return task.outOfTime(reason, { code: INDEX_BUILDING, cause });
}
