// The operator's cards: the last backup, the other sites, and the busiest buckets and tokens.

import { catalog, may } from "./catalog.mjs";
import { at, fill, make, prose, sign } from "./dom.mjs";
import { bucketLink } from "./route.mjs";
import { small, table } from "./widgets.mjs";
import { clock, rounded, size, span } from "./words.mjs";

/** @typedef {import("./catalog.mjs").Rates} Rates */
/** @typedef {{state: string, behind_seconds: number | null, error: string | null}} Pull */

/** The threshold of the alert `StarlingBackupOld`. */
const OLD_BACKUP_SECONDS = 36 * 3600;
const FAR_BEHIND_SECONDS = 60;
const BUSIEST = 4;

/** @type {Record<string, [import("./dom.mjs").Kind, string]>} */
const PULL_STATES = {
  following: ["ok", ""],
  copying: ["info", "All keys are being compared."],
  waiting: ["warn", "The other site does not share this bucket with this one."],
  differs: ["warn", "The lists of sites differ, so deletions are not purged."],
  failing: ["bad", ""],
};

/** @param {import("./api.mjs").Cluster} cluster */
export function showBackup({ last_backup: last }) {
  fill(
    at("backup"),
    sign(last && last.age_seconds < OLD_BACKUP_SECONDS ? "ok" : "warn"),
    last ? ` The last backup ended ${span(last.age_seconds)} ago.` : " No backup is recorded.",
    make("small", {}, last ? clock(last.finished) : prose("Make one with `starling backup create`.")),
  );
}

/** @param {Record<string, {buckets: Record<string, Pull>}>} sites */
export function showSites(sites) {
  const items = Object.entries(sites).flatMap(([site, { buckets }]) => {
    const pulls = Object.entries(buckets).map(([bucket, pull]) => pullItem(site, bucket, pull));
    return pulls.length > 0 ? pulls : make("li", {}, make("b", {}, site), " shares no bucket");
  });
  at("sites-card").hidden = items.length === 0;
  fill(at("sites"), items);
}

/**
 * @param {string} site
 * @param {string} bucket
 * @param {Pull} pull
 */
function pullItem(site, bucket, { state, behind_seconds: behind, error }) {
  const [kind, meaning] = PULL_STATES[state] ?? ["unknown", ""];
  return make(
    "li",
    {},
    sign(kind === "ok" && (behind ?? 0) > FAR_BEHIND_SECONDS ? "warn" : kind),
    " ",
    make("a", { href: bucketLink(bucket) }, bucket),
    " from ",
    make("b", {}, site),
    `: ${state}${behind === null ? "" : `, ${span(behind)} behind`}`,
    small(error ?? meaning),
  );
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
