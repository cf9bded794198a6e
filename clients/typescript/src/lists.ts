// Lists of a bucket's keys, page by page.

import { readProperties } from "./builds.js";
import { type Entry, read } from "./entry.js";
import { type Key, toBytes } from "./keys.js";
import { checkOptions, freshness, type ListOptions, type PageOptions, TAKEN } from "./options.js";
import { allUnpacked } from "./packing.js";
import { begin, type Scope } from "./scope.js";
import { fromListed, keyOf, type Listed, parseJson } from "./seen.js";

export const MOST_KEYS = 1_000;

/** Some keys of a list, to go through with `for`. */
export interface Page<T> extends Iterable<Entry<T>> {
  /** A page may be short or empty even if more follow. */
  readonly entries: readonly Entry<T>[];
  /** The `cursor` of the next page; `null` after the last one. */
  readonly next: string | null;
}

/** A page as nodes send it. */
export interface SentPage {
  readonly keys: readonly Listed[];
  readonly next: string | null;
}

/** One page of a list. */
export async function page<T extends V, V>(
  scope: Scope<T, V>,
  prefix: Key,
  options: PageOptions,
): Promise<Page<T>> {
  return pageOf(scope, await ask(scope, prefix, options, { values: "true" }));
}

/** Reads the values of a page. */
export async function pageOf<T extends V, V>(
  scope: Scope<T, V>,
  { keys, next }: SentPage,
): Promise<Page<T>> {
  const all = await allUnpacked(keys.map((listed) => fromListed(listed)));
  // A listed key has a value, so its entry never shows the default.
  const entries = all.map((seen) => read(scope.kind, seen) as unknown as Entry<T>);
  return { entries, next, [Symbol.iterator]: () => entries[Symbol.iterator]() };
}

async function ask<T, V>(
  scope: Scope<T, V>,
  prefix: Key,
  options: PageOptions,
  { values }: { readonly values?: "true" },
): Promise<SentPage> {
  const { kind, defaults, transport, session } = scope;
  const task = begin(scope, "page", `list ${kind.bucket}`, options);
  const bytes = (key: Key | undefined) => (key === undefined ? undefined : toBytes(key));
  const beginning = toBytes(prefix);
  const request = {
    method: "GET",
    work: "list" as const,
    path: `/v1/keys/${kind.bucket}`,
    parameters: {
      prefix: beginning.length > 0 ? beginning : undefined,
      start: bytes(options.start),
      end: bytes(options.end),
      reverse: options.reverse ? "true" : undefined,
      limit: options.limit?.toString(),
      values,
      cursor: options.cursor ?? undefined,
      ...freshness(options, defaults),
      timeout: true,
    } as const,
  };
  // Only the lists of an exact bucket take a session.
  if (
    session &&
    (session.tokens.ofBucket(kind.bucket) || (await readProperties(scope, task)).exact)
  ) {
    return parseJson<SentPage>(await session.sendList(kind.bucket, request, task));
  }
  return parseJson<SentPage>(await transport.send(request, task));
}

/** All keys of a list. Each page has its own timeout. */
export async function* list<T extends V, V>(
  scope: Scope<T, V>,
  prefix: Key,
  options: ListOptions,
): AsyncGenerator<Entry<T>, void, undefined> {
  // Check here, because `page` accepts more options than `list`.
  checkOptions("list", options, TAKEN.list);
  let cursor: string | null = null;
  do {
    const { entries, next }: Page<T> = await page(scope, prefix, {
      ...options,
      limit: MOST_KEYS,
      cursor,
    });
    yield* entries;
    cursor = next;
  } while (cursor !== null);
}

/** All keys of a list, without their values. */
export async function* keys<T, V>(
  scope: Scope<T, V>,
  prefix: Key,
  options: ListOptions,
): AsyncGenerator<string, void, undefined> {
  checkOptions("keys", options, TAKEN.keys);
  let cursor: string | null = null;
  do {
    const sent: SentPage = await ask(scope, prefix, { ...options, limit: MOST_KEYS, cursor }, {});
    yield* sent.keys.map(keyOf);
    cursor = sent.next;
  } while (cursor !== null);
}
