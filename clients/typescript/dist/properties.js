// The properties of a bucket, which the cluster keeps.
import { milliseconds } from "./options.js";
import { begin } from "./scope.js";
import { parseJson } from "./seen.js";
/** All nodes have to agree on a change, so it has at least this much time by default. */
const LEAST_TIMEOUT = "30s";
/** Changes the given properties, and keeps the others. */
export async function configure(scope, properties, options) {
    const { kind, transport } = scope;
    const { timeout = LEAST_TIMEOUT } = scope.defaults;
    const isShort = milliseconds("timeout", timeout) < milliseconds("timeout", LEAST_TIMEOUT);
    const origin = { transport, defaults: { timeout: isShort ? LEAST_TIMEOUT : timeout } };
    const task = begin(origin, "configure", `configure ${kind.bucket}`, options);
    const request = {
        method: "PATCH",
        path: `/v1/buckets/${kind.bucket}`,
        parameters: {},
        headers: { "Content-Type": "application/json" },
        body: JSON.stringify(properties),
        id: transport.world.id(),
    };
    return parseJson(await transport.send(request, task));
}
