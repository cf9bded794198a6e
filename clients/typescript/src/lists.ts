// Lists of a bucket's keys, page by page.

import { readProperties } from "./builds.js";
import type { Answer } from "./core/answer.js";
import { addUp } from "./counts.js";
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

/** The parameters that select a page's content. Without them, a page has only keys. */
export interface Wanted {
  readonly values?: "true";
  readonly count?: "true";
}

/** One page of a list. */
export async function page<T extends V, V>(
  scope: Scope<T, V>,
  prefix: Key,
  options: PageOptions,
): Promise<Page<T>> {
  return pageOf(scope, parseJson(await ask(scope, prefix, options, { values: "true" })));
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
  { values, count }: Wanted,
): Promise<Answer> {
  const { kind, defaults, transport, session } = scope;
  const task = begin(scope, "page", `list ${kind.bucket}`, options);
  const bytes = (key: Key | undefined) => (key === undefined ? undefined : toBytes(key));
  const beginning = toBytes(prefix);
  const request = {
    method: "GET",
    work: count ? undefined : ("list" as const),
    path: `/v1/keys/${kind.bucket}`,
    parameters: {
      prefix: beginning.length > 0 ? beginning : undefined,
      start: bytes(options.start),
      end: bytes(options.end),
      reverse: options.reverse ? "true" : undefined,
      limit: options.limit?.toString(),
      values,
      count,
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
    return session.sendList(kind.bucket, request, task);
  }
  return transport.send(request, task);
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

/** The number of keys of a list. */
export async function count<T, V>(
  scope: Scope<T, V>,
  prefix: Key,
  options: ListOptions,
): Promise<number> {
  checkOptions("count", options, TAKEN.count);
  return addUp(scope.transport, (cursor) =>
    ask(scope, prefix, { ...options, cursor }, { count: "true" }),
  );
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
    const sent: SentPage = parseJson(
      await ask(scope, prefix, { ...options, limit: MOST_KEYS, cursor }, {}),
    );
    yield* sent.keys.map(keyOf);
    cursor = sent.next;
  } while (cursor !== null);
}
