// The operator's cards: the last backup, the other sites, and the busiest buckets and tokens.

import { catalog, may } from "./catalog.mjs";
import { at, fill, make, prose, sign } from "./dom.mjs";
import { bucketLink } from "./route.mjs";
import { small, table } from "./widgets.mjs";
import { clock, count, rounded, size, span } from "./words.mjs";

/** @typedef {import("./catalog.mjs").Rates} Rates */
/** @typedef {{state: string | null, behind_seconds: number | null, error: string | null}} Direction */
/** @typedef {Direction & {rolled_back?: "here" | "there", reverse?: Direction}} Pull */
/** @typedef {{buckets: Record<string, Pull>, clock_ahead_seconds?: number}} Site */

/** The threshold of the alert `StarlingBackupOld`. */
const OLD_BACKUP_SECONDS = 36 * 3600;
const FAR_BEHIND_SECONDS = 60;
const BUSIEST = 4;
const MAX_BUCKETS_PER_SITE = 10;
/** The worst comes first. */
const KINDS = ["bad", "warn", "unknown", "info", "ok"];

/** @type {Record<string, [import("./dom.mjs").Kind, string]>} */
const PULL_STATES = {
  following: ["ok", ""],
  copying: ["info", "All keys are being compared."],
  waiting: ["warn", "The other site does not share this bucket with this one."],
  differs: ["warn", "The lists of sites differ, so deletions are not purged."],
  failing: ["bad", ""],
};

/** @param {import("./api.mjs").Cluster} cluster */
export function showBackup({ last_backup: last, history }) {
  fill(
    at("backup"),
    sign(last && last.age_seconds < OLD_BACKUP_SECONDS && !history?.stopped.length ? "ok" : "warn"),
    last ? ` The last backup ended ${span(last.age_seconds)} ago.` : " No backup is recorded.",
    history ? ` The history is ${span(history.age_seconds)} old.` : "",
    make("small", {}, last ? clock(last.finished) : prose("Make one with `starling backup create`.")),
  );
}

/** @param {Record<string, Site>} sites */
export function showSites(sites) {
  const all = Object.entries(sites);
  const isRestored = all.some(([, site]) => isRolledBack(site, "here"));
  at("sites-card").hidden = all.length === 0;
  fill(at("sites"), isRestored && rollbackItem("This site", "here"), all.flatMap(siteItems));
}

/**
 * @param {Site} site
 * @param {Pull["rolled_back"]} place
 */
function isRolledBack({ buckets }, place) {
  return Object.values(buckets).some((pull) => pull.rolled_back === place);
}

/** @param {[string, Site]} entry */
function siteItems([name, site]) {
  const pulls = Object.entries(site.buckets);
  if (pulls.length === 0) return [make("li", {}, make("b", {}, name), " shares no bucket")];
  return [
    isRolledBack(site, "there") && rollbackItem(make("b", {}, name), `at ${name}`),
    site.clock_ahead_seconds !== undefined && clockItem(name, site.clock_ahead_seconds),
    ...(pulls.length > MAX_BUCKETS_PER_SITE
      ? worstPullItems(name, pulls)
      : pulls.flatMap(([bucket, pull]) => pullItems(name, bucket, pull))),
  ];
}

/**
 * @param {string} site
 * @param {[string, Pull][]} pulls
 */
function worstPullItems(site, pulls) {
  const sorted = [...pulls].sort(([, a], [, b]) => rank(a) - rank(b));
  const hidden = sorted.splice(MAX_BUCKETS_PER_SITE);
  const unwell = hidden.filter(([, pull]) => rank(pull) < KINDS.indexOf("ok")).length;
  const note = unwell > 0 ? `Not up to date: ${count(unwell, "bucket")}.` : "All are following.";
  const text = `${count(hidden.length, "more bucket")} shared with `;
  return [
    ...sorted.flatMap(([bucket, pull]) => pullItems(site, bucket, pull)),
    make("li", {}, text, make("b", {}, site), make("small", {}, prose(`${note} See \`starling site status\`.`))),
  ];
}

/** @param {Pull} pull */
function rank(pull) {
  return Math.min(KINDS.indexOf(directionKind(pull)), KINDS.indexOf(directionKind(pull.reverse ?? pull)));
}

/** @param {Direction} direction */
function directionKind({ state, behind_seconds: behind }) {
  const [kind] = PULL_STATES[state ?? ""] ?? ["unknown"];
  return kind === "ok" && (behind ?? 0) > FAR_BEHIND_SECONDS ? "warn" : kind;
}

/**
 * @param {string | Element} site
 * @param {string} place
 */
function rollbackItem(site, place) {
  const advice = `Sharing has stopped in both directions. Run \`starling site rejoin\` ${place}.`;
  const text = " was restored from older copies of its disks";
  return make("li", {}, sign("bad"), " ", site, text, make("small", {}, prose(advice)));
}

/**
 * @param {string} site
 * @param {number} aheadSeconds
 */
function clockItem(site, aheadSeconds) {
  return make(
    "li",
    {},
    sign("warn"),
    " The clock of ",
    make("b", {}, site),
    ` is ${span(Math.abs(aheadSeconds))} ${aheadSeconds > 0 ? "ahead of" : "behind"} this site's`,
    small("Correct the wrong one."),
  );
}

/**
 * Shows both directions of a bucket. A rollback has its own item, so its errors are left out.
 * @param {string} site
 * @param {string} bucket
 * @param {Pull} pull
 */
function pullItems(site, bucket, pull) {
  const { reverse, rolled_back: rolledBack } = pull;
  /** @type {(way: "from" | "to", direction: Direction) => Element} */
  const item = (way, direction) => {
    const { state, behind_seconds: behind, error } = direction;
    const meaning = PULL_STATES[state ?? ""]?.[1] ?? "";
    // The meanings are worded for this site's own pull.
    const note = error ?? (way === "from" ? meaning : "");
    return make(
      "li",
      {},
      sign(directionKind(direction)),
      " ",
      make("a", { href: bucketLink(bucket) }, bucket),
      ` ${way} `,
      make("b", {}, site),
      `: ${state ?? "unknown"}${behind === null ? "" : `, ${span(behind)} behind`}`,
      !rolledBack && small(note),
    );
  };
  return [item("from", pull), reverse && item("to", reverse)];
}

/** @param {string} node */
export function showBusiest(node) {
  const { top } = catalog;
  const missing = may("admin") ? "The node does not report its load now." : "These figures need the right `admin`.";
  const scope = `${top?.buckets.length ? "Requests" : "No requests"} to ${node} in the last minute. \`starling top\` adds up all nodes.`;
  fill(
    at("busiest"),
    make("p", { class: "about" }, prose(top ? scope : missing)),
    table("Busiest buckets", ["Bucket", "Reads", "Writes", "Traffic"], busiestRows(top?.buckets)),
    table("Busiest tokens", ["Token", "Reads", "Writes", "Traffic"], busiestRows(top?.tokens)),
  );
}

/**
 * Takes the leaders by requests and by bytes: a few large uploads can slow down a node too.
 * @param {Rates[]} [all] sorted by requests
 */
function busiestRows(all = []) {
  const traffic = (/** @type {Rates} */ rates) => rates.read_bytes_per_second + rates.written_bytes_per_second;
  const byBytes = [...all].sort((a, b) => traffic(b) - traffic(a));
  return [...new Set([...all.slice(0, BUSIEST), ...byBytes.slice(0, BUSIEST)])].map((rates) => ({
    key: rates.bucket ?? rates.token ?? "",
    cells: [
      rates.bucket ? make("a", { href: bucketLink(rates.bucket) }, rates.bucket) : rates.token,
      `${rounded(rates.reads_per_second)}/s`,
      `${rounded(rates.writes_per_second)}/s`,
      `${size(traffic(rates))}/s`,
    ],
  }));
}
