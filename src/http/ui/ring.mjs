// The grid of partitions. It is sorted by the number of copies that are up, so that affected partitions form one block.

import { at, fill, make, prose } from "./dom.mjs";
import { count, number } from "./words.mjs";

/** @typedef {import("./api.mjs").Cluster} Cluster */
/** @typedef {{layout_version: number, partitions: {id: number, replicas: string[]}[]}} Table */
/** @typedef {{id: number, replicas: string[], next: string[], holders: string, up: number, level: Level}} Partition */
/** @typedef {0 | 1 | 2 | 3} Level none, too few, enough or all of the copies are up */

/** From one square to the next, in units of the picture. */
const STEP = 10;
/** The side of a square, by level: the fewer copies are up, the larger it is. */
const SIDES = [9.4, 9.4, 7.6, 5.6];

/** @type {Partition[]} */
let partitions = [];
/** @type {Set<string>} */
let down = new Set();
/** @type {string | null} */
let lit = null;
let chosen = -1;

/**
 * @param {Cluster} cluster
 * @param {Table} table
 * @param {Table | null} next the table after the running transition
 */
export function showRing(cluster, table, next) {
  down = new Set(cluster.nodes.filter((node) => node.state === "down").map((node) => node.id));
  partitions = stateOf(table, next);
  // A cluster can't keep more copies than it has nodes.
  const holders = cluster.nodes.filter((node) => node.vnodes > 0 && node.role !== "joining").length;
  const copies = Math.min(cluster.replication_factor, holders);
  at("ring-about").textContent =
    `The hash of a key puts it into one of ${count(table.partitions.length, "partition")}. Each is kept on ` +
    `${count(copies, "node")}${copies > 1 ? ", and more than half of them must respond" : ""}. Point at a node above to see what it holds.`;
  // The node knows which copies lack data.
  fill(at("legend"), legend(cluster.copies?.partitions ?? [], copies));
  const others = cluster.bucket_copies.flatMap(({ wanted, partitions }) => [
    make("p", {}, `Buckets with an n of ${wanted}:`),
    make("ul", { class: "legend" }, legend(partitions, Math.min(wanted, holders))),
  ]);
  fill(at("others"), others);
  at("place").setAttribute("max", String(partitions.length - 1));
  draw();
}

/**
 * How many copies of each partition are up, the fewest first.
 * @param {Table} table
 * @param {Table | null} next
 * @returns {Partition[]}
 */
function stateOf(table, next) {
  const all = table.partitions.map(({ id, replicas }) => {
    const up = replicas.filter((node) => !down.has(node)).length;
    const after = next?.partitions[id]?.replicas ?? replicas;
    return { id, replicas, next: after, holders: [...replicas].sort().join(), up, level: levelOf(up, replicas.length) };
  });
  // Partitions on the same nodes stay together.
  return all.sort((a, b) => a.up - b.up || Number(a.holders > b.holders) - Number(a.holders < b.holders));
}

/**
 * @param {number} up
 * @param {number} wanted
 * @returns {Level}
 */
function levelOf(up, wanted) {
  if (up === wanted) return 3;
  if (up * 2 > wanted) return 2;
  return up > 0 ? 1 : 0;
}

/**
 * How many partitions would refuse requests if a node stopped now.
 * @param {string} node
 */
export function refusedWithout(node) {
  const hang = partitions.filter(
    ({ replicas, up, level }) => level >= 2 && levelOf(up - 1, replicas.length) < 2 && replicas.includes(node),
  );
  return hang.length;
}

/**
 * @param {number[]} counts how many partitions have 0, 1, 2, … copies up
 * @param {number} wanted
 */
function legend(counts, wanted) {
  const square = (/** @type {Level} */ level) =>
    make(
      "svg",
      { viewBox: "0 0 10 10", "aria-hidden": "true" },
      make("path", { class: `level${level}`, d: outline(level, 0, 0) }),
    );
  return counts.flatMap((many, up) => {
    if (!many) return [];
    const level = levelOf(up, wanted);
    return make(
      "li",
      {},
      square(level),
      make("b", {}, number(many)),
      ` with ${up} of ${wanted} copies up`,
      level < 2 && make("b", {}, ", refused"),
    );
  });
}

/** How many squares a row has: the picture stays four times as wide as high. */
function columns() {
  return Math.max(16, Math.ceil(Math.sqrt(partitions.length * 4)));
}

/**
 * @param {Level} level
 * @param {number} x
 * @param {number} y
 */
function outline(level, x, y) {
  const side = SIDES[level];
  const edge = (STEP - side) / 2;
  return `M${x + edge} ${y + edge}h${side}v${side}h-${side}z`;
}

function draw() {
  const across = columns();
  /** @type {Map<string, string[]>} */
  const paths = new Map();
  partitions.forEach(({ replicas, next, level }, index) => {
    const isDim = lit !== null && !replicas.includes(lit) && !next.includes(lit);
    const kind = isDim ? `level${level} dim` : `level${level}`;
    const square = outline(level, (index % across) * STEP, Math.floor(index / across) * STEP);
    const squares = paths.get(kind);
    if (squares) squares.push(square);
    else paths.set(kind, [square]);
  });
  const map = at("map");
  map.setAttribute("viewBox", `0 0 ${across * STEP} ${Math.ceil(partitions.length / across) * STEP}`);
  const squares = [...paths].map(([kind, list]) => make("path", { class: kind, d: list.join("") }));
  fill(map, squares, make("rect", { id: "mark", width: STEP + 2, height: STEP + 2 }));
  mark();
}

/** Outlines the chosen partition, and names its replicas. */
function mark() {
  const index = partitions.findIndex((partition) => partition.id === chosen);
  const partition = partitions[index];
  const square = at("mark");
  square.toggleAttribute("hidden", !partition);
  if (!partition) return;
  square.setAttribute("x", String((index % columns()) * STEP - 1));
  square.setAttribute("y", String(Math.floor(index / columns()) * STEP - 1));
  const names = (/** @type {string[]} */ nodes) =>
    nodes.map((node) => (down.has(node) ? `${node} (down)` : node)).join(", ");
  const moves = partition.next.join() !== partition.replicas.join();
  const text = `Partition ${partition.id}: ${names(partition.replicas)}${moves ? `; after the transition: ${names(partition.next)}` : ""}`;
  fill(at("chosen"), prose(text));
  const place = /** @type {HTMLInputElement} */ (at("place"));
  place.value = String(index);
  place.setAttribute("aria-valuetext", text);
}

/** @param {number} index */
function chooseAt(index) {
  const partition = partitions[Math.min(Math.max(index, 0), partitions.length - 1)];
  if (!partition) return;
  chosen = partition.id;
  mark();
}

/** Selects a partition by click or arrow key, and highlights the partitions of the node under the pointer. */
export function chooseOnInput() {
  const place = /** @type {HTMLInputElement} */ (at("place"));
  place.addEventListener("input", () => chooseAt(Number(place.value)));
  place.addEventListener("keydown", (event) => {
    const rows = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!rows) return;
    event.preventDefault();
    chooseAt(Number(place.value) + rows * columns());
  });
  at("map").addEventListener("click", (event) => {
    const { x, y, width } = at("map").getBoundingClientRect();
    const side = width / columns();
    chooseAt(Math.floor((event.clientY - y) / side) * columns() + Math.floor((event.clientX - x) / side));
  });
  for (const type of ["mouseover", "focusin", "mouseleave", "focusout"]) {
    at("nodes-rows").addEventListener(type, ({ target }) => {
      const row = type === "mouseover" || type === "focusin" ? /** @type {Element} */ (target).closest("tr") : null;
      const node = row?.getAttribute("data-node") ?? null;
      if (node === lit) return;
      lit = node;
      draw();
    });
  }
}
