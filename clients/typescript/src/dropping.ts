// The removal of a bucket.

import type { Task } from "./core/task.js";
import { MaybeWritten, StarlingError } from "./errors.js";
import type { Patience } from "./options.js";
import { beginWithAllNodes, type Scope } from "./scope.js";
import { parseJson } from "./seen.js";
import type { Transport } from "./transport.js";

const POLL_MS = 1_000;

/** Removes the bucket, and waits until all nodes have done so. */
export async function drop<T, V>(scope: Scope<T, V>, options: Patience): Promise<void> {
  const { kind, transport } = scope;
  const task = beginWithAllNodes(scope, "drop", `drop ${kind.bucket}`, options);
  const id = transport.world.id();
  const path = `/v1/buckets/${kind.bucket}/drop`;
  // A second drop would remove the keys that were written since the first.
  const answer = await transport.send(
    { method: "POST", path, parameters: {}, id, isOnce: true },
    task,
  );
  const { dropping } = parseJson<{ dropping?: { number: number } | null }>(answer);
  if (!dropping) return;
  while (task.hasTimeAfter(POLL_MS, transport.world.now())) {
    await transport.pause(POLL_MS, task);
    if ((await finishedDrops(transport, task)) >= dropping.number) return;
  }
  const message = `${task.label} has begun, and goes on: see starling cluster status`;
  throw new MaybeWritten(message, { requestId: id, maybeApplied: true });
}

/** Returns 0 if no node tells it. */
async function finishedDrops(transport: Transport, task: Task): Promise<number> {
  const request = { method: "GET", path: "/v1/cluster", parameters: { local: "true" } };
  try {
    const answer = await transport.send(request, task);
    return parseJson<{ finished_drops?: number }>(answer).finished_drops ?? 0;
  } catch (error) {
    if (error instanceof StarlingError) return 0;
    throw error;
  }
}
