// The properties of a bucket, which the cluster keeps.

import { Refused } from "./errors.js";
import { milliseconds, type Patience, UNITS_MS } from "./options.js";
import { begin, type Scope } from "./scope.js";
import { parseJson } from "./seen.js";

/** All nodes have to agree on a change, so it has at least this much time by default. */
const LEAST_TIMEOUT = "30s";
const LONGEST_TTL_MS = 3_650 * UNITS_MS.d;
const DURATION_PART = /(\d+(?:\.\d+)?)(ms|s|m|h|d)/g;

/** Nodes may leave these out while they have this value. The defaults of the others are settings of the nodes. */
const DEFAULTS: Properties = {
  ttl: null,
  group_by: null,
  exact: false,
  documents: false,
  changes: false,
  declared: false,
};

/** Properties of a bucket, named as in the HTTP API. */
export interface Properties {
  /** All keys share one history, and the bucket takes atomic batches. Fixed once the bucket has keys. */
  readonly exact?: boolean;
  /** Values are JSON objects that merge by themselves, and the bucket takes edits. Fixed once the bucket has keys. */
  readonly documents?: boolean;
  /** The changes of the bucket can be followed. */
  readonly changes?: boolean;
  readonly [other: string]: unknown;
}

/** Changes the given properties, and keeps the others. Only a real change needs the right `admin`. */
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
  const { ttl } = properties;
  const patch = { ...properties, ttl: ttlText(ttl) };
  const reading = { method: "GET", path: `/v1/buckets/${kind.bucket}`, parameters: {} };
  const request = {
    ...reading,
    method: "PATCH",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(patch),
    id: transport.world.id(),
  };
  try {
    return parseJson<Properties>(await transport.send(request, task));
  } catch (error) {
    if (!(error instanceof Refused && error.code === "forbidden")) throw error;
    // The read comes second: its node may not know the latest change, and a needed one would be skipped.
    const current = parseJson<Properties>(await transport.send(reading, task));
    if (!changesNothing(patch, current)) throw error;
    return current;
  }
}

/** Takes seconds and `"none"` too. Seconds get the largest unit that needs no fraction. */
function ttlText(ttl: unknown): unknown {
  if (typeof ttl !== "number") return ttl === "none" ? null : ttl;
  const ms = Math.round(ttl * 1_000);
  if (!(ms >= 1 && ms <= LONGEST_TTL_MS)) {
    throw new TypeError(`ttl is ${ttl} s: use 1 ms to 3650 days, or null`);
  }
  const [unit, unitMs] = Object.entries(UNITS_MS).find(([, each]) => ms % each === 0) ?? ["ms", 1];
  return `${ms / unitMs}${unit}`;
}

function changesNothing(patch: Properties, current: Properties): boolean {
  const { dropping, ...has } = { ...DEFAULTS, ...current };
  const isSame = ([name, value]: [string, unknown]) => {
    if (value === undefined) return true;
    if (name === "ttl") return length(value) === length(has[name]);
    return name in has && has[name] === (value ?? DEFAULTS[name]);
  };
  // A drop removes all properties.
  return !dropping && Object.entries(patch).every(isSame);
}

/** The milliseconds of a duration such as `"1h30m"`. Anything else is returned as it is. */
function length(duration: unknown): unknown {
  if (typeof duration !== "string" || duration.replace(DURATION_PART, "") !== "") return duration;
  const parts = Array.from(
    duration.matchAll(DURATION_PART),
    ([, number, unit]) => Number(number) * UNITS_MS[unit as keyof typeof UNITS_MS],
  );
  return Math.round(parts.reduce((sum, ms) => sum + ms, 0));
}
