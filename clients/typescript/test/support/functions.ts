// The functions that behaviours name.

import type { Draft } from "starling-client";

type Numbers = Record<string, number>;

/** Describes the function of an update. */
export interface Change {
  readonly add?: Numbers;
  readonly set?: unknown;
  readonly return?: unknown;
  readonly delete?: boolean;
}

/** Merges two objects: the greater number counts. */
export function greatest(one: unknown, other: unknown): unknown {
  const merged = { ...(one as Numbers) };
  for (const [name, number] of Object.entries(other as Numbers)) {
    merged[name] = Math.max(number, merged[name] ?? number);
  }
  return merged;
}

/** The function for an update. */
export function change(what: Change): (entry: Draft<unknown>) => unknown {
  return (entry) => {
    for (const [name, number] of Object.entries(what.add ?? {})) {
      const value = entry.value as Numbers;
      value[name] = (value[name] ?? 0) + number;
    }
    if ("set" in what) entry.value = what.set;
    if (what.delete) entry.delete();
    return what.return;
  };
}
