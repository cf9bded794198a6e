// The table of nodes, the worst first.

import { at, fill, make, prose, sign } from "./dom.mjs";
import { refusedWithout } from "./ring.mjs";
import { small } from "./widgets.mjs";
import { clock, count, list, number, pageOf, size, span } from "./words.mjs";

/** @typedef {import("./api.mjs").Cluster} Cluster */
/** @typedef {import("./api.mjs").ClusterNode} ClusterNode */
/** @typedef {{target: string, count: number}} Hints */

/** In a larger cluster, healthy nodes are folded away. */
const MOST_SHOWN = 12;
/** The number of healthy nodes that a folded table still shows. */
const HEALTHY_SHOWN = 4;
/** The loss of a whole zone must not push the other cards out of sight. */
const MAX_FOLDED_ROWS = 16;
const COLUMNS = ["Node", "State", "Partitions", "Up to date", "Disk", "Can it stop now?"];

let isUnfolded = false;

/**
 * @param {Cluster} cluster
 * @param {Hints[]} hints
 */
export function showNodes(cluster, hints) {
  const nodes = [...cluster.nodes].sort((a, b) => rank(a) - rank(b));
  const ill = nodes.filter((node) => rank(node) < HEALTHY).length;
  const isFolded = nodes.length > MOST_SHOWN && !isUnfolded;
  const foldedRows = Math.min(Math.max(ill + HEALTHY_SHOWN, MOST_SHOWN / 2), MAX_FOLDED_ROWS);
  const shown = isFolded ? nodes.slice(0, foldedRows) : nodes;
  fill(at("nodes-about"), prose(`Any node takes any request. ${whichMayStop(cluster.nodes)}`));
  const rows = shown.map((node) => row(node, cluster, hints));
  fill(at("nodes-rows"), rows);
  const rest = nodes.length - shown.length;
  const button = at("nodes-fold");
  button.hidden = nodes.length <= MOST_SHOWN || (isFolded && rest === 0);
  button.setAttribute("aria-expanded", String(!isFolded));
  button.textContent = isFolded ? `Show ${number(rest)} more${summary(nodes.slice(shown.length))}` : "Show fewer";
  button.onclick = () => {
    isUnfolded = !isUnfolded;
    showNodes(cluster, hints);
  };
}

const HEALTHY = 4;
/** By rank. */
const GROUPS = ["down", "suspect", "with problems", "joining or leaving", "healthy"];

/** @param {ClusterNode[]} hidden */
function summary(hidden) {
  if (hidden.every((node) => rank(node) === HEALTHY)) return ", all up";
  const groups = GROUPS.flatMap((name, index) => {
    const members = hidden.filter((node) => rank(node) === index).length;
    return members > 0 ? `${number(members)} ${name}` : [];
  });
  return `: ${groups.join(", ")}`;
}

/**
 * The worst comes first.
 * @param {ClusterNode} node
 */
function rank(node) {
  if (node.state === "down") return 0;
  if (node.state !== "up") return 1;
  if (troubles(node).length > 0) return 2;
  return node.role === "member" ? HEALTHY : 3;
}

/**
 * The problems that a running node reports.
 * @param {ClusterNode} node
 */
function troubles({ state, status }) {
  if (!status || state === "down") return [];
  return [
    !status.takes_writes && "refuses writes",
    status.damaged_keys > 0 && `${count(status.damaged_keys, "damaged key")}`,
    status.alarms.length > 0 && `alarm: ${status.alarms.join(", ")}`,
    status.overloaded && "overloaded",
    status.sick && `stepped aside: slow ${status.sick.replace("-", " ")}`,
    status.slow_sync_ms && `slow disk: ${number(status.slow_sync_ms)} ms a sync`,
    status.clock_ahead_ms && `clock is ${status.clock_ahead_ms > 0 ? "ahead" : "behind"}`,
    status.incomplete_partitions > 0 && "receiving data",
  ].filter((trouble) => typeof trouble === "string");
}

/** @param {ClusterNode[]} nodes */
function whichMayStop(nodes) {
  const members = nodes.filter((node) => node.role === "member" && node.state !== "down");
  const able = members.filter((node) => node.may_stop);
  if (members.length < 2) return "";
  if (able.length === 0) return "Stop none of them now: requests could fail.";
  if (able.length === members.length) return "Any one of them may stop now: the others go on.";
  if (able.length > 4) return `${number(able.length)} of ${number(members.length)} may stop now: see the last column.`;
  return `Only ${list(able.map((node) => node.id))} may stop now.`;
}

/**
 * The roles are explicit, because the layout for phones would remove them.
 * @param {ClusterNode} node
 * @param {Cluster} cluster
 * @param {Hints[]} hints
 */
function row(node, cluster, hints) {
  const isHere = node.id === cluster.this_node;
  const name = node.http && !isHere ? make("a", { href: pageOf(node) }, node.id) : make("b", {}, node.id);
  const cells = [state(node), [number(node.vnodes)], upToDate(node, hints), disk(node), mayStop(node)];
  return make(
    "tr",
    { role: "row", "data-key": `${node.id} ${node.role}`, "data-node": node.id },
    make("th", { role: "rowheader", scope: "row" }, name, small(isHere ? "this page" : node.http)),
    cells.map((cell, index) => make("td", { role: "cell", "data-label": COLUMNS[index + 1] }, cell)),
  );
}

/** @param {ClusterNode} node */
function state(node) {
  const wrong = troubles(node);
  const kinds = /** @type {const} */ (["bad", "warn", "warn", "info", "ok"]);
  const word = node.state === "up" && node.role !== "member" ? node.role : node.state;
  const since = node.state !== "up" && node.since && `since ${clock(node.since)}`;
  return [sign(kinds[rank(node)] ?? "unknown"), ` ${word}`, small(since), ...wrong.map(small)];
}

/**
 * @param {ClusterNode} node
 * @param {Hints[]} hints
 */
function upToDate({ id, state, role, status }, hints) {
  const waiting = hints.filter((hint) => hint.target === id).reduce((sum, hint) => sum + hint.count, 0);
  if (waiting > 0) return ["no", small(`${count(waiting, "hint")} to deliver`)];
  if (role === "joining" || (status?.incomplete_partitions ?? 0) > 0) return ["not yet"];
  if (role === "candidate" || state === "down" || !status) return ["–"];
  return ["yes", small(`compared ${span(status.oldest_proof_seconds)} ago`)];
}

/** @param {ClusterNode} node */
function disk({ state, status }) {
  if (!status || state === "down") return ["–"];
  return [size(status.disk_bytes), small(status.free_bytes !== null && `${size(status.free_bytes)} free`)];
}

/** @param {ClusterNode} node */
function mayStop({ id, state, role, may_stop: may, stop_waits_while: cause }) {
  if (state === "down" || role !== "member") return ["–"];
  if (may) return ["yes"];
  const refused = refusedWithout(id);
  return [make("b", {}, "no"), small(refused > 0 ? `${count(refused, "partition")} would refuse` : cause)];
}
