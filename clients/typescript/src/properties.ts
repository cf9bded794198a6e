// The properties of a bucket, which the cluster keeps.

import { hasIndex, indexInState, readProperties, untilBuilt } from "./builds.js";
import { Refused } from "./errors.js";
import { type Patience, UNITS_MS } from "./options.js";
import { beginWithAllNodes, type Scope } from "./scope.js";
import { parseJson } from "./seen.js";
import { writeJson } from "./values/json.js";

export const LONGEST_TTL_MS = 3_650 * UNITS_MS.d;
const DURATION_PART = /(\d+(?:\.\d+)?)(ms|s|m|h|d)/g;

/** Nodes may omit these properties at these values. Other properties default to node settings. */
const DEFAULTS: Properties = {
  ttl: null,
  group_by: null,
  exact: false,
  documents: false,
  changes: false,
  declared: false,
};

/** The declaration of an index. */
export interface IndexDefinition {
  /** One to four JSON Pointers, such as `"/status"`. */
  readonly fields: readonly string[];
  /** No two keys may have the same values in these fields. Only in an exact bucket. If left out, it stays as it is. */
  readonly unique?: boolean;
  /** Only keys with this prefix are indexed. If left out, it stays as it is; `null` or `""` removes it. */
  readonly prefix?: string | null | undefined;
}

/** `failed`: a unique index has found two keys with the same values. Only an earlier declaration is enforced. */
export type IndexState = "ready" | "building" | "failed";

/** The limits of a bucket. All except `stored_bytes` hold on each node. */
export interface Limits {
  readonly requests_per_second?: number | null;
  readonly bytes_per_second?: number | null;
  readonly requests_at_once?: number | null;
  readonly stored_bytes?: number | null;
}

/** Properties of a bucket, named as in the HTTP API. */
export interface Properties {
  /** All keys share one history, and the bucket takes atomic batches. Fixed once the bucket has keys. */
  readonly exact?: boolean;
  /** Values are JSON objects that merge by themselves, and the bucket takes edits. Fixed once the bucket has keys. */
  readonly documents?: boolean;
  /** The changes of the bucket can be followed. */
  readonly changes?: boolean;
  /** The indexes by their names. `configure` changes only those that it names; `null` drops one, or all. */
  readonly indexes?: Readonly<Record<string, IndexDefinition | null>> | null;
  /** The state of each index. Only in results. */
  readonly index_states?: Readonly<Record<string, IndexState>>;
  /** `configure` changes only the limits that it names; `null` removes one, or all. */
  readonly limits?: Limits | null;
  /** The size that counts towards `stored_bytes`, once it is known. Only in results. */
  readonly used_bytes?: number;
  /** All other sites that share the bucket. `configure` replaces the list, and a dropped site can't return. */
  readonly sites?: readonly string[] | null;
  /** A warning, such as why a new index may never match. Only in results. */
  readonly hint?: string;
  readonly [other: string]: unknown;
}

/** Changes the given properties, and keeps the others. Only a real change needs the right `admin`. */
export async function configure<T, V>(
  scope: Scope<T, V>,
  properties: Properties,
  options: Patience,
): Promise<Properties> {
  const { kind, transport } = scope;
  const task = beginWithAllNodes(scope, "configure", `configure ${kind.bucket}`, options);
  const { ttl } = properties;
  const patch = { ...properties, ttl: ttlText(ttl) };
  const request = {
    method: "PATCH",
    path: `/v1/buckets/${kind.bucket}`,
    parameters: {},
    headers: { "Content-Type": "application/json" },
    body: writeJson(patch),
    id: transport.world.id(),
  };
  let current: Properties;
  try {
    current = parseJson<Properties>(await transport.send(request, task));
  } catch (error) {
    if (!(error instanceof Refused && error.code === "forbidden")) throw error;
    // Read only after trying the PATCH: a stale read could otherwise skip a needed update.
    current = await readProperties(scope, task);
    const failed = indexInState(patch, current, "failed");
    if (failed !== undefined) {
      const why = `index ${failed} has failed, and only an admin can build it again`;
      throw new Refused(`${error.message} (${why})`, error);
    }
    if (!changesNothing(patch, current)) throw error;
  }
  transport.logHint(current);
  return untilBuilt(scope, patch, current, task);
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
    if (name === "indexes") return hasIndexes(current, patch.indexes ?? null);
    if (name === "limits") return hasLimits(current, patch.limits ?? null);
    if (name === "sites") return hasSites(current, patch.sites ?? []);
    return name in has && has[name] === (value ?? DEFAULTS[name]);
  };
  // A drop removes all properties.
  return !dropping && Object.entries(patch).every(isSame);
}

function hasIndexes(current: Properties, named: Properties["indexes"]): boolean {
  if (named === null) return Object.keys(current.indexes ?? {}).length === 0;
  if (typeof named !== "object" || Array.isArray(named)) return false;
  return Object.entries(named).every(
    ([name, wanted]) => wanted === undefined || hasIndex(current, name, wanted),
  );
}

function hasLimits(current: Properties, named: Limits | null): boolean {
  const limits = new Map(Object.entries(current.limits ?? {}));
  if (named === null) return limits.size === 0;
  if (typeof named !== "object" || Array.isArray(named)) return false;
  return Object.entries(named).every(
    ([name, wanted]) => wanted === undefined || wanted === (limits.get(name) ?? null),
  );
}

function hasSites(current: Properties, named: readonly string[]): boolean {
  const sites = current.sites ?? [];
  if (!Array.isArray(named)) return false;
  return named.every((site) => sites.includes(site)) && sites.every((site) => named.includes(site));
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
