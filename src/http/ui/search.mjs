// The search field: opens `bucket/key`, or looks for a text in the names and keys of all buckets.

import { describe } from "./api.mjs";
import { keyText } from "./bytes.mjs";
import { bucketNames, catalog, loadContents, may } from "./catalog.mjs";
import { at, fill, make } from "./dom.mjs";
import { addPreviews, fetchKeys, keyTable, nameOf, prefixQuery } from "./listing.mjs";
import { bucketLink, go, keyLink, parsePath } from "./route.mjs";
import { button, heading, small } from "./widgets.mjs";
import { count } from "./words.mjs";

/** A list of an ordinary bucket reads all its partitions, so one click searches only this many buckets. */
const MAX_BUCKETS = 25;
const KEYS_PER_BUCKET = 5;
const MAX_SUGGESTIONS = 3;
/** Nodes search only by prefix. The page looks inside this many keys of a bucket. */
const SCANNED_KEYS = 1000;

export function searchOnSubmit() {
  at("find").addEventListener("submit", (event) => {
    event.preventDefault();
    const text = /** @type {HTMLInputElement} */ (at("path")).value;
    const path = parsePath(text);
    const isPath = path && text.includes("/") && bucketNames().includes(path.bucket);
    go(isPath ? linkOf(path) : searchLink(text));
  });
}

/** @param {string} text */
function searchLink(text) {
  return `#?${new URLSearchParams({ find: text })}`;
}

/**
 * Links that search for one word of the text each. A key often has only the number of "order #17".
 * @param {string} text
 */
function shorterSearches(text) {
  const words = new Set(text.match(/[\p{L}\p{N}]+/gu));
  words.delete(text);
  return [...words]
    .slice(-MAX_SUGGESTIONS)
    .flatMap((word) => [make("a", { href: searchLink(word) }, `Search for “${word}”`), ". "]);
}

/** @param {import("./route.mjs").Path} path */
function linkOf(path) {
  const prefix = keyText(path.key);
  return prefix.endsWith("/") ? bucketLink(path.bucket, { prefix }) : keyLink(path);
}

/**
 * @param {string} text
 * @param {AbortSignal} signal
 */
export function searchView(text, signal) {
  const summary = make("p", { id: "summary", class: "about", role: "status" }, "Searching …");
  const results = make("div");
  const path = parsePath(text);

  /**
   * @param {string[]} names
   * @param {number} start
   */
  async function search(names, start) {
    const end = Math.min(names.length, start + MAX_BUCKETS);
    fill(summary, "Searching …");
    for (const bucket of names.slice(start, end)) {
      const found = await searchBucket(bucket, text, signal);
      if (signal.aborted) return;
      if (found) results.append(found);
    }
    const isEmpty = !results.hasChildNodes();
    fill(
      summary,
      isEmpty && make("strong", {}, "Nothing was found. "),
      `Searched ${count(end, "bucket")} by name, by the beginning of all keys, and by any part of up to ${count(SCANNED_KEYS, "key")} in each. `,
      "Values are not searched. ",
      catalog.countError && "The list of buckets may be incomplete. ",
      ...(isEmpty ? shorterSearches(text) : []),
      // The bucket may be new, or the token may not list it.
      isEmpty &&
        path &&
        may("read", path.bucket) &&
        make("a", { href: linkOf(path) }, `Try “${path.bucket}” as the name of a bucket`),
      " ",
      end < names.length && button("Search more buckets", () => search(names, end)),
    );
  }

  loadContents().then(() => {
    const names = bucketNames();
    if (signal.aborted) return;
    if (path && text.includes("/") && names.includes(path.bucket)) return location.replace(linkOf(path));
    return search(
      names.sort((a, b) => Number(hasInName(b, text)) - Number(hasInName(a, text))),
      0,
    );
  });
  return make("section", {}, heading(`Search for “${text}”`), summary, results);
}

/**
 * Whether a name contains each word of the text, so that "order 17" finds `order-17`.
 * @param {string} name
 * @param {string} text
 */
function hasInName(name, text) {
  const words = text.toLowerCase().match(/\S+/g) ?? [text];
  return words.every((word) => name.toLowerCase().includes(word));
}

/**
 * @param {string} bucket
 * @param {string} text
 * @param {AbortSignal} signal
 */
async function searchBucket(bucket, text, signal) {
  const isNamed = hasInName(bucket, text);
  const wanted = isNamed ? "" : text;
  const granted = catalog.grant?.prefix?.replaceAll("%", "%25") ?? "";
  const prefix = wanted.startsWith(granted) ? wanted : granted + wanted;
  const title = make("h3", {}, make("a", { href: bucketLink(bucket) }, bucket));
  try {
    const { entries, cursor } = await fetchKeys(`v1/keys/${bucket}?${prefixQuery(prefix)}`, {
      limit: KEYS_PER_BUCKET,
      signal,
    });
    let unshown = 0;
    let problem = "";
    if (entries.length === 0 && !isNamed) {
      const scanned = await fetchKeys(`v1/keys/${bucket}?${prefixQuery(granted)}`, { limit: SCANNED_KEYS, signal });
      entries.push(...scanned.entries.filter((entry) => hasInName(nameOf(entry), text)));
      unshown = entries.splice(KEYS_PER_BUCKET).length;
      if (scanned.problem)
        problem = `Only ${count(scanned.entries.length, "key")} could be checked. ${scanned.problem}`;
      if (entries.length === 0 && !cursor && !problem) return null;
    }
    await addPreviews(bucket, entries, signal);
    const more = cursor && make("a", { href: bucketLink(bucket, { prefix }) }, `Search further in ${bucket}`);
    const notes = [unshown > 0 && small(`and ${unshown} more`), problem && make("p", {}, problem)];
    return make("div", {}, title, keyTable(bucket, entries), notes, more);
  } catch (error) {
    return make("div", {}, title, make("p", {}, describe(error)));
  }
}
