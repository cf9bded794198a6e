// The table of buckets.

import { describe } from "./api.mjs";
import { bucketNames, catalog, hasManyBuckets, loadCatalog, loadContents, loadLeaders } from "./catalog.mjs";
import { at, fill, make, notice, prose, sign } from "./dom.mjs";
import { bucketLink } from "./route.mjs";
import { VERBATIM, button, small, table } from "./widgets.mjs";
import { clock, count, number, rounded, size } from "./words.mjs";

/** @typedef {import("./catalog.mjs").Properties} Properties */

const FOLDED_ROWS = 15;
/** With more buckets, the table gets a filter. */
const MAX_ROWS = 100;
const COLUMNS = ["Bucket", "Kind", "Keys", "Size", "Requests", "Properties"];

let isUnfolded = false;
let filter = "";
let isReloading = false;
/** @type {string[]} */
let shownNames = [];

export function filterOnInput() {
  at("buckets").addEventListener("input", ({ target }) => {
    filter = /** @type {HTMLInputElement} */ (target).value;
    draw();
  });
}

/**
 * Shows the buckets at once, and again when the slower figures arrive.
 * @param {number} [maxAgeMs] of the numbers of keys
 */
export function showBuckets(maxAgeMs) {
  draw();
  loadContents(hasManyBuckets() ? Infinity : maxAgeMs).then(draw);
  loadLeaders(shownNames).then(draw);
}

async function reload() {
  if (isReloading) return;
  isReloading = true;
  catalog.listedAt = 0;
  draw();
  await Promise.all([loadCatalog().catch((error) => notice(describe(error))), loadContents(0)]);
  isReloading = false;
  draw();
}

function draw() {
  const all = bucketNames();
  const hasFilter = all.length > MAX_ROWS;
  const text = hasFilter ? filter.trim().toLowerCase() : "";
  const names = all.filter((name) => name.toLowerCase().includes(text));
  shownNames = names.slice(0, isUnfolded ? MAX_ROWS : FOLDED_ROWS);
  const toggle = () => {
    isUnfolded = !isUnfolded;
    draw();
  };
  const unfold = names.length > MAX_ROWS ? `Show ${MAX_ROWS}` : `Show all ${number(names.length)}`;
  fill(
    at("buckets"),
    make("p", { class: "about" }, prose(introduction(all.length))),
    (hasFilter || hasManyBuckets()) && controls(hasFilter, names.length, all.length),
    table("Buckets", COLUMNS, shownNames.map(row)),
    names.length > FOLDED_ROWS && button(isUnfolded ? "Show fewer" : unfold, toggle, { class: "more" }),
  );
}

/**
 * @param {boolean} hasFilter
 * @param {number} matches
 * @param {number} total
 */
function controls(hasFilter, matches, total) {
  const input = make("input", { id: "buckets-filter", value: filter, ...VERBATIM });
  const among = matches < total ? `${number(matches)} matching, among ` : "";
  const summary = `Showing ${number(shownNames.length)} of ${among}${count(total, "bucket")}.`;
  const age = hasManyBuckets() && catalog.listedAt > 0 && ` The list is from ${clock(catalog.listedAt)}.`;
  return [
    make(
      "div",
      { class: "filter" },
      hasFilter && make("label", {}, "Name contains", input),
      hasManyBuckets() && button(isReloading ? "Reloading …" : "Reload the list", reload),
    ),
    make("p", { class: "help", role: "status" }, summary, age),
  ];
}

/** @param {number} total */
function introduction(total) {
  const { grant, contents, countError, top } = catalog;
  if (grant && !grant.rights.includes("admin")) {
    if (!grant.rights.includes("read")) return "This token lacks the right `read`, so it can't open buckets.";
    const keys = grant.prefix ? `the keys that begin with \`${grant.prefix}\` in ` : "";
    return `This token may read ${keys}\`${grant.buckets.join(", ")}\`. If a bucket is missing here, search for its name.`;
  }
  if (countError) return `The keys can't be counted now, so buckets may be missing. ${countError}`;
  if (!contents) return "Counting keys …";
  if (total === 0) return "There are no buckets yet. The first write creates one: `starling put users ada hello`";
  return `Open a bucket to browse its keys.${top ? " Requests and followers are those of this node." : ""}`;
}

/** @param {string} name */
function row(name) {
  const properties = catalog.buckets.get(name) ?? {};
  const { keys, bytes, expired_bytes: expired, estimated } = catalog.contents?.get(name) ?? {};
  const about = estimated ? "~" : "";
  const rates = catalog.top?.buckets.find(({ bucket }) => bucket === name);
  const leader = properties.exact ? catalog.leaders.get(name) : undefined;
  const cells = [
    make("a", { href: bucketLink(name) }, name),
    [
      bucketKind(properties),
      leader === null ? make("small", {}, sign("bad"), " no leader") : small(leader && `leader ${leader}`),
    ],
    keys !== undefined && about + number(keys),
    bytes !== undefined && [about + size(bytes), small(expired ? `${about}${size(expired)} expired` : "")],
    catalog.top && `${rounded(rates ? rates.reads_per_second + rates.writes_per_second : 0)}/s`,
    propertyTags(name),
  ];
  return { key: name, cells };
}

/** @param {Properties} properties */
export function bucketKind({ exact, documents, resolve }) {
  return exact ? "exact" : documents ? "documents" : resolve === "lww" ? "last write wins" : "ordinary";
}

/** @param {string} name */
export function propertyTags(name) {
  const bucket = catalog.buckets.get(name) ?? {};
  const limits = bucket.limits ?? {};
  const followers = catalog.top?.followers?.[name];
  const used = bucket.used_bytes === undefined ? "" : `, ${size(bucket.used_bytes)} used`;
  const tags = [
    bucket.dropping && "being dropped",
    ...Object.entries(bucket.indexes ?? {}).map(([index, { unique, prefix }]) => {
      const state = bucket.index_states?.[index] ?? "ready";
      const keys = prefix ? ` of ${prefix}…` : "";
      const former = bucket.former_indexes?.[index] ? "; the former one serves" : "";
      return `${unique ? "unique " : ""}index ${index}${keys}${state === "ready" ? "" : ` (${state}${former})`}`;
    }),
    bucket.changes && (typeof followers === "number" ? `changes: ${count(followers, "follower")}` : "changes"),
    bucket.ttl && `ttl ${bucket.ttl}`,
    bucket.group_by && `grouped by ${bucket.group_by}`,
    limits.stored_bytes && `quota ${size(limits.stored_bytes)}${used}`,
    limits.requests_per_second && `limit ${count(limits.requests_per_second, "request")}/s`,
    limits.bytes_per_second && `limit ${size(limits.bytes_per_second)}/s`,
    limits.requests_at_once && `limit ${number(limits.requests_at_once)} at once`,
    bucket.sites?.length && `shared with ${bucket.sites.join(", ")}`,
  ];
  return tags.filter(Boolean).map((text) => make("span", { class: "tag" }, text));
}
