// The headline: whether all data is safe, and what to do. The node computes it, unless the node does not respond.

import { Refusal } from "./api.mjs";
import { at, fill, kindOf, make, prose, sign } from "./dom.mjs";
import { command } from "./widgets.mjs";
import { clock, pageOf } from "./words.mjs";

/** @typedef {import("./api.mjs").Cluster} Cluster */
/** @typedef {import("./api.mjs").Verdict} Verdict */
/** @typedef {import("./api.mjs").Transition} Transition */

/** The page uses this code while it gets no verdict from the node. */
const NO_ANSWER = "no-answer";
const TITLES = { ok: "✓", info: "→", warn: "▲", bad: "✖", unknown: "?" };
/** The phases of a transition, with their parts of the bar in percent. */
const STEPS = [
  { name: "prepare", text: "copy the data", from: 0, to: 70 },
  { name: "switch", text: "compare it", from: 70, to: 90 },
  { name: "finish", text: "drop the old copies", from: 90, to: 100 },
];

/** @type {Verdict} */
export const ISOLATED = {
  severity: "info",
  code: "isolated",
  sentence: "Your buckets. This token sees only its own data.",
  why: "The state of the cluster needs a token that is not isolated.",
  advice: [],
  also: [],
};

/** @type {{layout: number, percent: number} | null} */
let highest = null;

/**
 * @param {Verdict} verdict
 * @param {Cluster | null} cluster
 */
export function showVerdict(verdict, cluster) {
  if (cluster && !cluster.transition) highest = null;
  const kind = kindOf(verdict.severity);
  at("verdict").className = kind;
  fill(at("sign"), sign(kind));
  say(verdict.sentence);
  document.title = `${TITLES[kind]} ${verdict.sentence}`;
  fill(
    at("more"),
    make("p", {}, prose(verdict.why)),
    cluster?.transition && verdict.code !== NO_ANSWER && progress(cluster.transition),
    cluster && [NO_ANSWER, "not-ready", "cut-off"].includes(verdict.code) && otherPages(cluster),
    verdict.advice.length > 0 && make("dl", {}, verdict.advice.flatMap(advice)),
    verdict.also.map((also) => make("p", { class: "also" }, make("b", {}, "Also: "), prose(also))),
  );
}

/**
 * Leaves an unchanged heading alone, because screen readers announce every update.
 * @param {string} sentence
 */
function say(sentence) {
  if (at("say").textContent === sentence) return;
  const end = sentence.search(/[.?!] /) + 1;
  fill(at("say"), make("b", {}, sentence.slice(0, end)), prose(sentence.slice(end)));
}

/** @param {import("./api.mjs").Advice} advice */
function advice({ label, text, command: line }) {
  return [make("dt", {}, label), make("dd", {}, prose(text), line && command(line))];
}

/**
 * The finished part of the whole transition. The node counts each phase from zero, and its count also falls while
 * another node restarts, so the highest value is kept.
 * @param {Transition} transition
 */
function percentDone({ to_layout: layout, phase, partitions_total: total, partitions_done: done }) {
  const { from = 0, to = 0 } = STEPS.find(({ name }) => name === phase) ?? {};
  const percent = from + ((to - from) * done) / Math.max(total, done, 1);
  highest = { layout, percent: Math.max(percent, highest?.layout === layout ? highest.percent : 0) };
  return highest.percent;
}

/** @param {Transition} transition */
function progress(transition) {
  return make(
    "div",
    { class: "progress" },
    make("progress", { max: 100, value: percentDone(transition), "aria-label": "Progress of the transition" }),
    make(
      "ol",
      {},
      STEPS.map(({ name, text }) => make("li", { "aria-current": name === transition.phase && "step" }, text)),
    ),
  );
}

/** @param {Cluster} cluster */
function otherPages({ nodes, this_node: here }) {
  const others = nodes.filter((node) => node.id !== here && node.http && node.state !== "down").slice(0, 8);
  return (
    others.length > 0 &&
    make(
      "p",
      { class: "others" },
      "Open ",
      others.flatMap((node) => [make("a", { href: pageOf(node) }, node.id), " "]),
    )
  );
}

/**
 * The headline after a failed poll.
 * @param {unknown} error
 * @param {Cluster | null} cluster the last response
 * @param {number} heard the time of that response, in ms since 1970
 * @returns {Verdict}
 */
export function notKnown(error, cluster, heard) {
  const node = cluster?.this_node ?? "This node";
  const does = !(error instanceof Refusal)
    ? "does not respond"
    : error.code === "not-ready"
      ? "is starting"
      : "can't tell";
  const sentence = `Not known. ${node} ${does}: open another node.`;
  const old = cluster ? `The information below is from ${clock(heard)}.` : "";
  const why = error instanceof Refusal ? `It says: ${error.message}. ${old}` : old;
  return { severity: "unknown", code: NO_ANSWER, sentence, why, advice: [], also: [] };
}
