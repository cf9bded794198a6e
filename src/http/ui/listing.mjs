// Fetches pages of keys, and shows them as a table. Lists, queries, changes and searches share it.

import { ask, describe, nodeTime } from "./api.mjs";
import { asText, encodeKey, fromBase64, keyText, parseKey, utf8 } from "./bytes.mjs";
import { fill, make, sign } from "./dom.mjs";
import { keyLink } from "./route.mjs";
import { button, small, table } from "./widgets.mjs";
import { clock, count, size, span } from "./words.mjs";

/**
 * A listed key. A deleted one has only its key and `deleted`.
 * @typedef {object} Entry
 * @property {string} [key]
 * @property {string} [key64]
 * @property {boolean} [deleted]
 * @property {string} etag
 * @property {number} siblings
 * @property {number} bytes
 * @property {string} modified
 * @property {string | null} expires
 * @property {string | null} content_type
 * @property {string} [preview] added by the page
 */

const PAGE_KEYS = 100;
/** A page may be empty although more follow. One click requests at most this many pages. */
const MAX_PAGES = 10;
const MAX_PREVIEWED_BYTES = 4096;
const PREVIEW_CHARACTERS = 200;

/** @param {Entry} entry */
const keyOf = ({ key = "", key64 }) => (key64 ? fromBase64(key64) : utf8(key));

/** @param {Entry} entry */
export const nameOf = (entry) => keyText(keyOf(entry));

/** @param {string} prefix as the user types it */
export const prefixQuery = (prefix) => `prefix=${encodeKey(parseKey(prefix))}`;

/**
 * @param {string} url of a list or a query, with a query string
 * @param {{limit: number, cursor?: string | null, signal: AbortSignal}} options
 */
export async function fetchKeys(url, { limit, cursor = null, signal }) {
  /** @type {Entry[]} */
  const entries = [];
  for (let pages = 1; ; pages += 1) {
    const from = cursor ? `&cursor=${encodeURIComponent(cursor)}` : "";
    const { keys, next, sorted } = await ask(`${url}&limit=${limit - entries.length}${from}`, { signal });
    entries.push(...keys);
    cursor = next;
    if (!cursor || entries.length >= limit || pages === MAX_PAGES)
      return { entries, cursor, isSorted: Boolean(sorted) };
  }
}

/**
 * Adds previews of small values, if they can be read. A list with `values=true` would fetch large ones too.
 * @param {string} bucket
 * @param {Entry[]} entries
 * @param {AbortSignal} signal
 */
export async function addPreviews(bucket, entries, signal) {
  const wanted = entries.filter(({ siblings, bytes }) => siblings === 1 && bytes <= MAX_PREVIEWED_BYTES);
  if (wanted.length === 0) return;
  const body = JSON.stringify({ operations: wanted.map(({ key, key64 }) => ({ method: "GET", bucket, key, key64 })) });
  const headers = { "Content-Type": "application/json" };
  const batch = await ask("v1/batch", { method: "POST", headers, body, signal }).catch(() => null);
  wanted.forEach((entry, index) => {
    const value = batch?.results[index].value;
    if (value) entry.preview = asText(fromBase64(value))?.slice(0, PREVIEW_CHARACTERS);
  });
}

/**
 * @param {string} bucket
 * @param {Entry[]} entries
 */
export function keyTable(bucket, entries) {
  // A query returns a key once for each matching term.
  const rows = [...new Map(entries.map((entry) => [nameOf(entry), entry]))].map(([name, entry]) => ({
    key: name,
    cells: [
      make("a", { href: keyLink({ bucket, key: keyOf(entry) }) }, name),
      valueCell(entry),
      typeof entry.bytes === "number" && size(entry.bytes),
      entry.modified && clock(entry.modified),
      entry.expires &&
        make("span", { title: clock(entry.expires) }, `in ${span((Date.parse(entry.expires) - nodeTime()) / 1000)}`),
    ],
  }));
  return make(
    "div",
    { class: "keys" },
    table(`Keys of ${bucket}`, ["Key", "Value", "Size", "Written", "Expires"], rows),
  );
}

/** @param {Entry} entry */
function valueCell({ deleted, siblings, preview, content_type: type }) {
  if (deleted) return make("em", {}, "deleted or expired");
  if (siblings > 1) return [sign("warn"), ` ${siblings} siblings`];
  return preview ? make("code", {}, preview) : small(type);
}

/**
 * The result of a list or a query, with a button for further pages.
 * @param {string} bucket
 * @param {string} url
 * @param {AbortSignal} signal
 */
export function listView(bucket, url, signal) {
  const summary = make("p", { id: "summary", class: "about", role: "status" }, "Loading …");
  const results = make("div");
  /** @type {Map<string, Entry>} */
  const found = new Map();
  /** @type {string | null} */
  let cursor = null;
  let isLoading = false;
  const draw = (/** @type {string | null} */ action) =>
    fill(results, keyTable(bucket, [...found.values()]), action && button(action, load, { class: "more" }));

  async function load() {
    if (isLoading) return;
    isLoading = true;
    try {
      const page = await fetchKeys(url, { limit: PAGE_KEYS, cursor, signal });
      await addPreviews(bucket, page.entries, signal);
      const isWhole = !cursor && !page.cursor;
      if (isWhole && !page.isSorted) page.entries.sort((a, b) => (nameOf(a) < nameOf(b) ? -1 : 1));
      for (const entry of page.entries) found.set(nameOf(entry), entry);
      cursor = page.cursor;
      const order = page.isSorted || isWhole ? "" : ", in no particular order";
      fill(
        summary,
        found.size || cursor ? `${count(found.size, "key")}${cursor ? " so far" : ""}${order}.` : "No keys found.",
      );
      draw(cursor && "Show more");
    } catch (error) {
      fill(summary, describe(error));
      draw("Try again");
    }
    isLoading = false;
  }
  load();
  return [summary, results];
}
