// Fetches pages of keys, and shows them as a table. Lists, queries, changes and searches share it.

import { Refusal, ask, describe, isLimited, nodeTime, patiently } from "./api.mjs";
import { asText, encodeKey, fromBase64, keyText, parseKey, utf8 } from "./bytes.mjs";
import { FieldColumns, cellsOf } from "./columns.mjs";
import { fill, make, prose, sign } from "./dom.mjs";
import { keyLink } from "./route.mjs";
import { totalView } from "./total.mjs";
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
 * @property {import("./columns.mjs").Cells | null} [cells] added by the page
 */

const PAGE_KEYS = 100;
/** A page may be empty although more follow. One click requests at most this many pages. */
const MAX_PAGES = 10;
const MAX_PREVIEWED_BYTES = 32 * 1024;
const PREVIEW_CHARACTERS = 200;
const PREVIEW_WAIT_MS = 1000;

/** @param {Entry} entry */
const keyOf = ({ key = "", key64 }) => (key64 ? fromBase64(key64) : utf8(key));

/** @param {Entry} entry */
export const nameOf = (entry) => keyText(keyOf(entry));

/** @param {string} prefix as the user types it */
export const prefixQuery = (prefix) => `prefix=${encodeKey(parseKey(prefix))}`;

/**
 * Waits for a rate limit only until it has some keys, to leave the rest of the rate to applications. An error after the
 * first keys is returned with them.
 * @param {string} url of a list or a query, with a query string
 * @param {{limit: number, cursor?: string | null, signal: AbortSignal}} options
 */
export async function fetchKeys(url, { limit, cursor = null, signal }) {
  /** @type {Entry[]} */
  const entries = [];
  const found = { entries, cursor, isSorted: false, hint: "", problem: "" };
  for (let pages = 0; pages < MAX_PAGES; pages += 1) {
    const from = found.cursor ? `&cursor=${encodeURIComponent(found.cursor)}` : "";
    const request = () => ask(`${url}&limit=${limit - entries.length}${from}`, { signal });
    try {
      const { keys, next, sorted, hint = "" } = await (entries.length > 0 ? request() : patiently(request));
      entries.push(...keys);
      Object.assign(found, { cursor: next, isSorted: Boolean(sorted), hint: found.hint || hint });
    } catch (error) {
      if (entries.length === 0) throw error;
      return { ...found, problem: isLimited(error) ? "A limit on requests has cut the list short." : describe(error) };
    }
    if (!found.cursor || entries.length >= limit) break;
  }
  return found;
}

/**
 * Adds previews of small values, if they can be read. A list with `values=true` would fetch large ones too.
 * @param {string} bucket
 * @param {Entry[]} entries
 * @param {AbortSignal} signal
 * @param {() => void} [onProgress] called after each batch. A rate limit may admit only a part of a batch
 */
export async function addPreviews(bucket, entries, signal, onProgress) {
  let wanted = entries.filter(({ siblings, bytes }) => siblings === 1 && bytes <= MAX_PREVIEWED_BYTES);
  const headers = { "Content-Type": "application/json" };
  async function readSome() {
    const operations = wanted.map(({ key, key64 }) => ({ method: "GET", bucket, key, key64 }));
    const { results } = await ask("v1/batch", {
      method: "POST",
      headers,
      body: JSON.stringify({ operations }),
      signal,
    });
    wanted.forEach((entry, index) => {
      const text = asText(fromBase64(results[index].value ?? ""));
      entry.preview = text?.slice(0, PREVIEW_CHARACTERS);
      entry.cells = cellsOf(text?.replace(/^\ufeff/, ""));
    });
    wanted = wanted.filter((_, index) => results[index].status === 429);
    if (wanted.length === operations.length) throw new Refusal(results[0]);
  }
  try {
    while (wanted.length > 0) {
      await patiently(readSome);
      onProgress?.();
    }
  } catch {
    // The keys are useful without their values.
  }
}

/**
 * @param {string} bucket
 * @param {Entry[]} entries
 * @param {string[]} [wanted] fields that get a column before all others
 */
export function keyTable(bucket, entries, wanted = []) {
  // A query returns a key once for each matching term.
  const named = new Map(entries.map((entry) => [nameOf(entry), entry]));
  const objects = [...named.values()].flatMap(({ cells }) => cells ?? []);
  const fields = new FieldColumns(objects, wanted);
  const colspan = fields.headers.length;
  const hasExpiry = entries.some(({ expires }) => expires);
  const rows = [...named].map(([name, entry]) => {
    const whole = () => make("td", { role: "cell", "data-label": "Value", colspan }, valueCell(entry));
    const values = colspan ? (entry.cells && fields.row(entry.cells)) || [whole()] : [valueCell(entry)];
    const cells = [
      make("a", { href: keyLink({ bucket, key: keyOf(entry) }) }, name),
      ...values,
      typeof entry.bytes === "number" && size(entry.bytes),
      entry.modified && clock(entry.modified),
    ];
    return { key: name, cells: hasExpiry ? [...cells, expiryCell(entry)] : cells };
  });
  const columns = ["Key", ...(colspan ? fields.headers : ["Value"]), "Size", "Written"];
  const label = `Keys of ${bucket}`;
  return make("div", { class: "keys" }, table(label, hasExpiry ? [...columns, "Expires"] : columns, rows));
}

/** @param {Entry} entry */
function expiryCell({ expires }) {
  return expires && make("span", { title: clock(expires) }, `in ${span((Date.parse(expires) - nodeTime()) / 1000)}`);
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
 * @param {string[]} [wanted] fields that get a column before all others
 */
export function listView(bucket, url, signal, wanted) {
  const summary = make("p", { id: "summary", class: "about", role: "status" }, "Loading …");
  const total = make("p", { id: "total", class: "about" });
  const hint = make("p", { id: "hint", class: "problem", role: "status" });
  const results = make("div");
  /** @type {Map<string, Entry>} */
  const found = new Map();
  /** @type {string | null} */
  let cursor = null;
  let isLoading = false;
  let action = "";
  const draw = () =>
    fill(results, keyTable(bucket, [...found.values()], wanted), action && button(action, load, { class: "more" }));

  async function load() {
    if (isLoading) return;
    isLoading = true;
    try {
      const page = await fetchKeys(url, { limit: PAGE_KEYS, cursor, signal });
      const previews = addPreviews(bucket, page.entries, signal, draw);
      // The columns would jump if the keys came first. But under a rate limit, the values take seconds.
      await Promise.race([previews, new Promise((resolve) => setTimeout(resolve, PREVIEW_WAIT_MS))]);
      const isWhole = !cursor && !page.cursor;
      if (isWhole && !page.isSorted) page.entries.sort((a, b) => (nameOf(a) < nameOf(b) ? -1 : 1));
      for (const entry of page.entries) found.set(nameOf(entry), entry);
      cursor = page.cursor;
      const order = page.isSorted || isWhole ? "" : ", in no particular order";
      const shown = `${count(found.size, "key")}${cursor ? " so far" : ""}${order}.`;
      fill(summary, found.size || cursor ? `${shown} ${page.problem}`.trim() : "No keys found.");
      if (cursor && !total.hasChildNodes()) fill(total, totalView(bucket, url, signal));
      if (page.hint) fill(hint, prose(`Hint: ${page.hint}`));
      action = cursor ? "Show more" : "";
    } catch (error) {
      fill(summary, describe(error));
      action = "Try again";
    }
    draw();
    isLoading = false;
  }
  load();
  return [summary, total, hint, results];
}
