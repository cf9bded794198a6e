// The background tasks of a node. Idle tasks are folded away.

import { ask } from "./api.mjs";
import { at, fill, make, sign } from "./dom.mjs";
import { count, span } from "./words.mjs";

/** @typedef {{name: string, state: string, since_seconds: number, detail: string | null}} Task */

const KINDS = /** @type {const} */ ({ idle: "ok", running: "info", waiting: "warn", failed: "bad" });

export async function loadTasks() {
  const node = chooser().value;
  showTasks(await ask(node ? `v1/tasks?node=${encodeURIComponent(node)}` : "v1/tasks").catch(() => null));
}

function chooser() {
  return /** @type {HTMLSelectElement} */ (at("tasks-node"));
}

/**
 * Fills the menu of nodes. The empty value stands for the node that serves the page.
 * @param {import("./api.mjs").Cluster} cluster
 */
export function offerNodes({ nodes, this_node: here }) {
  const others = nodes.filter((node) => node.id !== here && node.state !== "down");
  fill(
    chooser(),
    make("option", { value: "", "data-key": here }, here),
    others.map((node) => make("option", { value: node.id, "data-key": node.id }, node.id)),
  );
}

/** @param {{node: string, tasks: Task[]} | null} report `null` if the request failed */
function showTasks(report) {
  if (!report) {
    fill(at("tasks"));
    fill(at("idle"));
    at("idle-about").textContent = "This node does not report its tasks.";
    return;
  }
  const { tasks } = report;
  const active = tasks.filter((task) => task.state !== "idle");
  const idle = tasks.filter((task) => task.state === "idle");
  fill(at("tasks"), active.map(item));
  at("idle-about").textContent = count(idle.length, "idle task");
  fill(at("idle"), idle.map(item));
}

/** @param {Task} task */
function item({ name, state, since_seconds: since, detail }) {
  const kind = state in KINDS ? KINDS[/** @type {keyof typeof KINDS} */ (state)] : "unknown";
  const text = `${state} for ${span(since)}${detail ? `: ${detail}` : ""}`;
  return make("li", { "data-key": name }, sign(kind), " ", make("b", {}, name), " ", make("small", {}, text));
}
