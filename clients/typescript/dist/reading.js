// Reads of one key.
import { keyPath, keyText } from "./keys.js";
import { freshness } from "./options.js";
import { unpacked } from "./packing.js";
import { send } from "./scope.js";
import { fromAnswer } from "./seen.js";
/** Reads a key. */
export async function get(scope, task, { key, options }) {
    const parameters = { ...freshness(options, scope.defaults), timeout: true };
    const path = keyPath(scope.kind.bucket, key);
    const answer = await send(scope, key, { method: "GET", path, parameters, work: "get" }, task);
    return unpacked(fromAnswer(keyText(key), answer));
}
