// A new time to live for a value that stays as it is.
import { toStore } from "./attributes.js";
import { HAS_SIBLINGS } from "./core/answer.js";
import { read } from "./entry.js";
import { Conflict, Refused } from "./errors.js";
import { get } from "./reading.js";
import { encode } from "./scope.js";
import { afterLoss } from "./update.js";
import { unchanged, write } from "./writing.js";
/** Sets when a value expires. Returns whether there is one. */
export async function touch(scope, task, what) {
    for (let lost = 0;; lost += 1) {
        try {
            return (await write(scope, task, { ...what, method: "PATCH" })).status !== 404;
        }
        catch (error) {
            if (!(error instanceof Refused && error.code === HAS_SIBLINGS))
                throw error;
        }
        try {
            return await merge(scope, task, what);
        }
        catch (error) {
            if (!(error instanceof Conflict) || what.condition)
                throw error;
            await afterLoss(scope.transport, task, lost, error);
        }
    }
}
/** Writes siblings as one value. Nodes can't, as they don't know how to merge them. */
async function merge(scope, task, { key, condition, options }) {
    const entry = read(scope.kind, await get(scope, task, { key, options }));
    if (!entry.exists)
        return false;
    const value = encode(scope.kind, key, entry.value);
    const only = condition ?? unchanged(entry);
    const attributes = toStore(entry, scope.kind.codec.contentType);
    await write(scope, task, { method: "PUT", key, value, attributes, condition: only, options });
    return true;
}
