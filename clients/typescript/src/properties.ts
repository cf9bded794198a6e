// The properties of a bucket, which the cluster keeps.

import { milliseconds, type Patience } from "./options.js";
import { begin, type Scope } from "./scope.js";
import { parseJson } from "./seen.js";

/** All nodes have to agree on a change, so it has at least this much time by default. */
const LEAST_TIMEOUT = "30s";

/** Properties of a bucket, named as in the HTTP API. */
export interface Properties {
  /** All keys share one history, and the bucket takes atomic batches. Fixed once the bucket has keys. */
  readonly exact?: boolean;
  /** The changes of the bucket can be followed. */
  readonly changes?: boolean;
  readonly [other: string]: unknown;
}

/** Changes the given properties, and keeps the others. */
export async function configure<T, V>(
  scope: Scope<T, V>,
  properties: Properties,
  options: Patience,
): Promise<Properties> {
  const { kind, transport } = scope;
  const { timeout = LEAST_TIMEOUT } = scope.defaults;
  const isShort = milliseconds("timeout", timeout) < milliseconds("timeout", LEAST_TIMEOUT);
  const origin = { transport, defaults: { timeout: isShort ? LEAST_TIMEOUT : timeout } } as const;
  const task = begin(origin, "configure", `configure ${kind.bucket}`, options);
  const request = {
    method: "PATCH",
    path: `/v1/buckets/${kind.bucket}`,
    parameters: {},
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(properties),
    id: transport.world.id(),
  };
  return parseJson<Properties>(await transport.send(request, task));
}
