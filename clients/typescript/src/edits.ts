// Edits: changes of parts of a JSON object, which need no read.

import { type Answer, describeForeign } from "./core/answer.js";
import type { Task } from "./core/task.js";
import { Conflict, InvalidValue, Refused } from "./errors.js";
import { type Key, keyPath, keyText } from "./keys.js";
import type { EditOptions } from "./options.js";
import { type Scope, send } from "./scope.js";
import { parseJson } from "./seen.js";
import { bytesOf } from "./values/codec.js";
import { keepIntegers, writeJson } from "./values/json.js";
import { conditionOf, conflictTextOf } from "./writing.js";

type ByPath<T> = Readonly<Record<string, T>>;

/** The operations of an edit, named as in the HTTP API. Paths are JSON Pointers, such as `"/address/city"`. */
export interface Edit {
  /** Adds to integers. A missing one counts as 0. */
  readonly increment?: ByPath<number> | undefined;
  /** Appends elements to arrays, in place of equal ones. */
  readonly add?: ByPath<readonly unknown[]> | undefined;
  /** Takes elements out of arrays. */
  readonly remove?: ByPath<readonly unknown[]> | undefined;
  /** Replaces the values of fields. */
  readonly set?: ByPath<unknown> | undefined;
  /** Removes fields. */
  readonly delete?: readonly string[] | undefined;
  /** In an exact bucket: the edit fails with a `Conflict` unless the fields have these values before it. `null` also matches a missing field. */
  readonly expect?: ByPath<unknown>;
  /** In an exact bucket: the edit fails with a `Conflict` if a number of the result is less. */
  readonly at_least?: ByPath<number>;
  /** In an exact bucket: the edit fails with a `Conflict` if a number of the result is greater. */
  readonly at_most?: ByPath<number>;
}

/** The incremented numbers, by their paths. Reading one beyond 2^53 throws `InvalidValue`, although the edit was applied. */
export type Counters = ByPath<number>;

/** An edit that is ready to be sent. */
export interface EncodedEdit {
  readonly json: string;
  readonly incremented: readonly string[];
  readonly hasExpect: boolean;
  /** The edit has a condition, and changes no field. So the client's default `ttl` does not apply. */
  readonly isCheck: boolean;
}

const CHANGES = ["increment", "add", "remove", "set", "delete"] as const;
const CONDITIONS = ["expect", "at_least", "at_most"] as const;
const OPERATIONS: readonly string[] = [...CHANGES, ...CONDITIONS];

/** Encodes an edit. Throws a `TypeError` for a wrong one. */
export function encodeEdit(edit: Edit): EncodedEdit {
  if (!isObject(edit)) {
    throw new TypeError(`an edit is an object such as { increment: { "/n": 1 } }, not ${edit}`);
  }
  const unknown = Object.keys(edit).find((name) => !OPERATIONS.includes(name));
  if (unknown !== undefined) {
    throw new TypeError(`an edit has no operation ${unknown}; it takes ${OPERATIONS.join(", ")}`);
  }
  const amounts = Object.entries(edit.increment ?? {});
  for (const [path, amount] of amounts) {
    if (!Number.isSafeInteger(amount)) {
      throw new TypeError(`the increment of ${path} must be a safe integer, not ${String(amount)}`);
    }
  }
  checkConditions(edit);
  const hasEntries = (name: keyof Edit) =>
    Object.values(edit[name] ?? {}).some((it) => it !== undefined);
  return {
    json: writeJson(edit),
    incremented: amounts.map(([path]) => path),
    hasExpect: Boolean(edit.expect),
    isCheck: CONDITIONS.some(hasEntries) && !CHANGES.some(hasEntries),
  };
}

/** Rejects `undefined` in a condition. JSON would leave it out, and the edit would be applied without it. */
function checkConditions(edit: Edit): void {
  for (const name of CONDITIONS) {
    if (name in edit && edit[name] === undefined) {
      throw new TypeError(`${name} is undefined; leave it out for an edit without this condition`);
    }
    for (const [path, operand] of Object.entries(edit[name] ?? {})) {
      if (operand !== undefined) continue;
      const remedy = name === "expect" ? "use null for a missing field" : "use a number";
      throw new TypeError(`${name} has undefined for ${path}: ${remedy}`);
    }
  }
}

/** Reads the counters of a response. Returns `undefined` if the response can't come from a node. */
export function countersIn(
  response: unknown,
  { incremented }: EncodedEdit,
  key: string,
): Counters | undefined {
  const counters = (response as { counters?: Counters } | null | undefined)?.counters;
  if (!isObject(counters) || !incremented.every((path) => path in counters)) return undefined;
  for (const [path, number] of Object.entries<unknown>(counters)) {
    if (typeof number === "bigint") {
      // The edit has succeeded, so only a program that uses this number gets an error.
      Object.defineProperty(counters, path, { get: () => refuseCounter(key, path, number) });
    } else if (!Number.isSafeInteger(number)) {
      return undefined;
    }
  }
  return counters;
}

function refuseCounter(key: string, path: string, number: bigint): never {
  const message = `the edit of ${key} was applied, so don't repeat it. But ${path} is now ${number}, which JavaScript would round`;
  throw new InvalidValue(message, key, bytesOf(String(number)), { maybeApplied: true });
}

/**
 * Sends an edit, and releases its sender's name only if the first try has settled it. Otherwise a try may still be under
 * way, and the nodes need the receipt to count it once.
 */
export async function sendEdit<T, V>(
  scope: Scope<T, V>,
  task: Task,
  what: { readonly key: Key; readonly edit: Edit; readonly options: EditOptions },
): Promise<Counters> {
  const { transport, kind, defaults } = scope;
  const { key, options } = what;
  const edit = encodeEdit(what.edit);
  const condition = conditionOf(key, options);
  const bounded = Object.keys({ ...what.edit.at_least, ...what.edit.at_most });
  const path = keyPath(kind.bucket, key);
  const id = transport.world.id();
  let name: string | undefined;
  // An edit that waits for its first connection has no name yet, so a burst needs few names.
  const sender = () => {
    name ??= transport.freeSenders.pop() ?? transport.world.id();
    return name;
  };
  const release = () => {
    if (name !== undefined && task.tries === 1) transport.freeSenders.push(name);
  };
  const request = {
    method: "POST",
    path,
    parameters: {
      consistency: options.consistency ?? defaults.consistency,
      ttl: options.ttl ?? (edit.isCheck ? undefined : defaults.ttl),
      timeout: true,
    } as const,
    headers: {
      "Content-Type": "application/json",
      "Idempotency-Key": id,
      ...condition,
    },
    body: edit.json,
    id,
    work: "write" as const,
    sender,
    conflictText: conflictTextOf(condition, bounded),
  };
  const answer = await send(scope, key, request, task).catch((error: unknown) => {
    if ((error instanceof Conflict || error instanceof Refused) && !error.maybeApplied) release();
    throw error;
  });
  const response = responseOf(answer);
  const counters = countersIn(response, edit, keyText(key));
  if (!response || counters === undefined) {
    const failure = { status: answer.status, requestId: id, maybeApplied: true };
    throw new Refused(`${task.label}: ${describeForeign(answer)}`, failure);
  }
  release();
  transport.logHint(response);
  return counters;
}

function responseOf(answer: Answer): { readonly hint?: string } | undefined {
  try {
    return answer.status === 200 ? parseJson(answer, keepIntegers) : undefined;
  } catch {
    return undefined;
  }
}

function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
