// The removal of a bucket.
import { MaybeWritten, StarlingError } from "./errors.js";
import { beginWithAllNodes } from "./scope.js";
import { parseJson } from "./seen.js";
const POLL_MS = 1_000;
/** Removes the bucket, and waits until all nodes have done so. */
export async function drop(scope, options) {
    const { kind, transport } = scope;
    const task = beginWithAllNodes(scope, "drop", `drop ${kind.bucket}`, options);
    const id = transport.world.id();
    const path = `/v1/buckets/${kind.bucket}/drop`;
    // A second drop would remove the keys that were written since the first.
    const answer = await transport.send({ method: "POST", path, parameters: {}, id, isOnce: true }, task);
    const { dropping } = parseJson(answer);
    if (!dropping)
        return;
    while (task.hasTimeAfter(POLL_MS, transport.world.now())) {
        await transport.pause(POLL_MS, task);
        if ((await finishedDrops(transport, task)) >= dropping.number)
            return;
    }
    const message = `${task.label} has begun, and goes on: see starling cluster status`;
    throw new MaybeWritten(message, { requestId: id, maybeApplied: true });
}
/** Returns 0 if no node tells it. */
async function finishedDrops(transport, task) {
    const request = { method: "GET", path: "/v1/cluster", parameters: { local: "true" } };
    try {
        const answer = await transport.send(request, task);
        return parseJson(answer).finished_drops ?? 0;
    }
    catch (error) {
        if (error instanceof StarlingError)
            return 0;
        throw error;
    }
}
