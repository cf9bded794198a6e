// The options of calls, and their conversion to request parameters.

import type { Attributes } from "./attributes.js";
import type { Entry } from "./entry.js";

/** How many replicas have to agree. */
export type Level = "one" | "two" | "three" | "quorum" | "all" | "any";

/** A time such as `"500ms"`, `"5s"` or `"2m"`. */
export type Duration = `${number}${"ms" | "s" | "m" | "h" | "d"}`;

/** How long a value lives; `"none"`: for ever; `"keep"`: as long as the one that it replaces. */
export type Ttl = Duration | "none" | "keep";

/** The defaults of a client or a bucket, which calls can override. */
export interface Defaults {
  /** The timeout of the whole call, including retries: `"5s"` by default. */
  readonly timeout?: Duration | undefined;
  /** The consistency level. Defaults to the bucket's level on the server, or `quorum`. */
  readonly consistency?: Level | undefined;
}

/** The options of every call. */
export interface CallOptions extends Defaults {
  /** Aborts the call. */
  readonly signal?: AbortSignal | undefined;
}

/** The options of `get`, `value`, `getMany` and lists. */
export interface ReadOptions extends CallOptions {
  /** Replaces the consistency level: the read may miss the writes of this last period, from `"1ms"` to `"1h"`. */
  readonly maxStaleness?: Duration | undefined;
}

/** The options of calls without a consistency level. */
export type Patience = Pick<CallOptions, "timeout" | "signal">;

/** The options of calls that write a value. */
export interface WriteOptions extends CallOptions {
  /** How long the value lives. */
  readonly ttl?: Ttl | undefined;
}

/** The options of `touch`. */
export interface TouchOptions extends CallOptions {
  /** Requires that the key has not changed since this entry. Omit it for no condition: `undefined` is rejected. */
  readonly replaces?: Entry<unknown>;
}

/** The options of `delete`. */
export interface DeleteOptions extends TouchOptions {
  /** Requires that the key has a value. It can't be combined with `replaces`, and `undefined` is rejected. */
  readonly ifExists?: boolean;
}

/** The options of `create`. */
export interface CreateOptions extends WriteOptions, Attributes {}

/** The options of `put`. */
export interface PutOptions extends CreateOptions, DeleteOptions {}

/** The options of `edit`. */
export interface EditOptions extends WriteOptions, DeleteOptions {}

/** The options of `increment`. */
export type IncrementOptions = Omit<EditOptions, "replaces">;

/** The options of lists. */
export interface ListOptions extends ReadOptions {
  /** The inclusive lower bound: a whole key, including the prefix. */
  readonly start?: string | Uint8Array | undefined;
  /** The exclusive upper bound: a whole key, including the prefix. */
  readonly end?: string | Uint8Array | undefined;
  /** The greatest key first; only within a group of keys. */
  readonly reverse?: boolean | undefined;
}

/** The options of one page of a list. */
export interface PageOptions extends ListOptions {
  /** The maximum number of keys, up to 1,000. */
  readonly limit?: number | undefined;
  /** `next` of the page before. */
  readonly cursor?: string | null | undefined;
}

/** The value of an indexed field. An integer beyond 2^53 has to be a `bigint`. */
export type Scalar = string | number | bigint | boolean | null;

/** The options of a query. Its conditions are for the field after the equal ones. */
export interface FindOptions extends Patience {
  /** The inclusive lower bound. Only values of its type match. `null` is a bound, and `undefined` is not. */
  readonly start?: Scalar | undefined;
  /** The exclusive upper bound. Only values of its type match, as with `start`. */
  readonly end?: Scalar | undefined;
  /** Instead of bounds: the field is a string that begins with this text. */
  readonly prefix?: string | undefined;
  /** The greatest values first. */
  readonly reverse?: boolean | undefined;
}

/** The options of one page of a query. */
export interface FindPageOptions extends FindOptions, Pick<PageOptions, "limit" | "cursor"> {}

/** The options of `changes`. */
export interface ChangesOptions extends Patience {
  /** Where to begin: `"now"` (the default), `"beginning"`, or the `next` of a page. */
  readonly since?: string | null | undefined;
}

const CALL = ["timeout", "consistency", "signal"];
const READ = [...CALL, "maxStaleness"];
const WRITE = [...CALL, "ttl"];
const CREATE = [...WRITE, "contentType", "meta"];
const LIST = [...READ, "start", "end", "reverse"];
const FIND = ["timeout", "signal", "start", "end", "prefix", "reverse"];

/** The valid options of each call, so that a misspelt one is not silently ignored. */
export const TAKEN = {
  get: READ,
  put: [...CREATE, "replaces", "ifExists"],
  create: CREATE,
  update: WRITE,
  delete: [...CALL, "replaces", "ifExists"],
  touch: [...CALL, "replaces"],
  edit: [...WRITE, "replaces", "ifExists"],
  increment: [...WRITE, "ifExists"],
  list: LIST,
  keys: LIST,
  count: LIST,
  page: [...LIST, "limit", "cursor"],
  find: FIND,
  findPage: [...FIND, "limit", "cursor"],
  putMany: WRITE,
  getMany: READ,
  deleteMany: CALL,
  changes: ["timeout", "signal", "since"],
  wait: CALL,
  commit: CALL,
  clear: CALL,
  drop: ["timeout", "signal"],
  configure: ["timeout", "signal"],
  request: ["timeout", "signal", "json", "body", "headers"],
} as const;

type Kind = readonly [fits: (value: unknown) => boolean, description: string];

const isText = (value: unknown) => typeof value === "string";
const isFunction = (value: unknown) => typeof value === "function";

/** Type checks for the options that are not validated elsewhere. */
const KINDS: Readonly<Record<string, Kind>> = {
  ttl: [isText, 'a time such as "30m", or "none"'],
  consistency: [isText, 'a level such as "quorum"'],
  meta: [
    // The entries of a `Map` or an array would be lost.
    (value) => typeof value === "object" && !(Symbol.iterator in Object(value)),
    'an object such as { owner: "ada" }',
  ],
  missIfDown: [(value) => typeof value === "boolean", "true or false"],
  encode: [isFunction, "a function"],
  decode: [isFunction, "a function"],
  prefix: [isText, "a string"],
  cursor: [isText, "the `next` of a page"],
  since: [isText, '"now", "beginning" or the `next` of a page'],
  signal: [
    (value) => typeof (value as AbortSignal).addEventListener === "function",
    "the `signal` of an AbortController",
  ],
};

/** Throws a `TypeError` for options that a call does not have, or that are of a wrong kind. */
export function checkOptions(call: string, options: object, taken: readonly string[]): void {
  if (typeof options !== "object" || options === null) {
    // A string in this place may be a token.
    const kind = options === null ? "null" : typeof options;
    throw new TypeError(`${call} takes options as { ${taken.join(", ")} }, not ${kind}`);
  }
  for (const [name, value] of Object.entries(options)) {
    // `undefined` counts as omitted.
    if (value === undefined) continue;
    if (!taken.includes(name)) {
      throw new TypeError(`${call} has no option ${name}; it takes ${taken.join(", ")}`);
    }
    if (value !== null) checkKind(name, value);
  }
}

/** Throws a `TypeError` for a value that this option can't have. */
export function checkKind(name: string, value: unknown): void {
  const [fits, description] = KINDS[name] ?? [];
  if (fits?.(value) === false) throw new TypeError(`${name} is ${description}, not ${value}`);
}

/** Formats an argument for an error. Hides objects, because they may hold a token. */
export function shown(value: unknown): string {
  return Object(value) === value ? "an object" : JSON.stringify(value);
}

/** From the largest unit to the smallest. */
export const UNITS_MS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

/** The milliseconds of a time. */
export function milliseconds(name: string, duration: Duration): number {
  const [, digits, unit] = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)$/.exec(duration) ?? [];
  const ms = Number(digits) * UNITS_MS[unit as keyof typeof UNITS_MS];
  if (!(ms > 0)) {
    throw new TypeError(`${name} is a time such as "500ms" or "5s", not ${shown(duration)}`);
  }
  return ms;
}

/** The consistency level of a read. `any` becomes `one`. */
export function readLevel(level: Level | undefined): Level | undefined {
  return level === "any" ? "one" : level;
}

/** A consistency level or a bound of staleness, as a parameter. Nodes refuse both together. */
export type Freshness =
  { readonly consistency: Level | undefined } | { readonly max_staleness: Duration };

/** The parameter of a read. Throws a `TypeError` for a wrong bound. */
export function freshness(
  { maxStaleness, consistency }: ReadOptions,
  defaults: Defaults,
): Freshness {
  if (maxStaleness === undefined || maxStaleness === null) {
    return { consistency: readLevel(consistency ?? defaults.consistency) };
  }
  const ms = milliseconds("maxStaleness", maxStaleness);
  if (ms >= 1 && ms <= UNITS_MS.h) return { max_staleness: maxStaleness };
  throw new TypeError(`maxStaleness is ${maxStaleness}: use 1 ms to 1 h`);
}
