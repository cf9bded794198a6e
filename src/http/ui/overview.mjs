// Loads the cards of the overview.

import { ask } from "./api.mjs";
import { showBuckets } from "./buckets.mjs";
import { loadCatalog } from "./catalog.mjs";
import { at } from "./dom.mjs";
import { showNodes } from "./nodes.mjs";
import { showBackup, showBusiest, showSites } from "./operate.mjs";
import { showRequests } from "./requests.mjs";
import { showRing } from "./ring.mjs";
import { loadTasks, offerNodes } from "./tasks.mjs";

/** @typedef {import("./api.mjs").Cluster} Cluster */
/** @typedef {import("./ring.mjs").Table} Table */
/** @typedef {import("./nodes.mjs").Hints} Hints */

/** `/v1/repair` describes each pair of nodes, so a large cluster is asked less often. */
const REPAIR_MS_PER_NODE = 100;
const SITES_MS_PER_BUCKET = 5;
const MAX_INTERVAL_MS = 30_000;

/** @type {Hints[]} */
let hints = [];
/** @type {Table | null} */
let table = null;
/** @type {Table | null} the table after the running transition */
let next = null;
/** The inputs of the grid that is on the page. */
let drawn = "";
/** @type {Set<Function>} */
const loading = new Set();
let hintsDueAt = 0;
let sitesDueAt = 0;

/**
 * Updates each card by itself, so that a slow or failed request delays no other card.
 * @param {Cluster} cluster
 */
export function showOverview(cluster) {
  if (cluster.verdict) {
    at("overview").classList.toggle("unsettled", !isSettled(cluster));
    offerNodes(cluster);
    showNodes(cluster, hints);
    showRequests(Date.now());
    showBackup(cluster);
  }
  // An isolated token gets no verdict, and may load only its buckets.
  for (const load of cluster.verdict ? [loadBuckets, loadRing, loadHints, loadTasks, loadSites] : [loadBuckets]) {
    if (loading.has(load)) continue;
    loading.add(load);
    load(cluster)
      .catch(console.warn)
      .finally(() => loading.delete(load));
  }
}

/**
 * Whether the grid of partitions would show nothing of interest.
 * @param {Cluster} cluster
 */
function isSettled({ transition, nodes }) {
  return !transition && nodes.every(({ state, status }) => state !== "down" && !status?.incomplete_partitions);
}

/** @param {Cluster} cluster */
async function loadBuckets(cluster) {
  if (document.hidden) return;
  await loadCatalog();
  showBuckets();
  showBusiest(cluster.this_node);
}

async function loadSites() {
  if (Date.now() < sitesDueAt) return;
  /** @type {{sites: Record<string, import("./operate.mjs").Site>}} */
  const { sites } = await ask("v1/sites");
  const shared = Object.values(sites).flatMap((site) => Object.keys(site.buckets)).length;
  sitesDueAt = Date.now() + Math.min(shared * SITES_MS_PER_BUCKET, MAX_INTERVAL_MS);
  showSites(sites);
}

/** @param {Cluster} cluster */
async function loadHints({ nodes }) {
  if (nodes.every(({ status }) => !status || status.hints === 0)) hints = [];
  else if (Date.now() >= hintsDueAt) {
    hintsDueAt = Date.now() + Math.min(nodes.length * REPAIR_MS_PER_NODE, MAX_INTERVAL_MS);
    hints = (await ask("v1/repair")).nodes.flatMap((/** @type {{hints: Hints[]}} */ node) => node.hints);
  }
}

/** @param {Cluster} cluster */
async function loadRing(cluster) {
  const { layout_version: layout, transition, nodes, copies, bucket_copies: others } = cluster;
  if (table?.layout_version !== layout) table = /** @type {Table} */ (await ask("v1/cluster/ring"));
  if (!transition || transition.phase === "finish") next = null;
  else if (next?.layout_version !== transition.to_layout) {
    // The transition may have ended by now.
    next = await ask("v1/cluster/ring?next=true").catch(() => null);
  }
  const inputs = JSON.stringify([
    layout,
    next?.layout_version,
    nodes.map(({ id, state }) => [id, state]),
    copies,
    others,
  ]);
  if (inputs === drawn) return;
  drawn = inputs;
  showRing(cluster, table, next);
  showNodes(cluster, hints);
}
