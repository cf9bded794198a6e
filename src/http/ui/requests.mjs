// Charts of request rates and latencies. The rates are computed from the totals that the nodes report.

import { at, fill, make } from "./dom.mjs";
import { rounded } from "./words.mjs";

/** @typedef {import("./api.mjs").Cluster} Cluster */
/** @typedef {import("./api.mjs").Status} Status */
/** @typedef {import("./api.mjs").Requests} Requests */
/** @typedef {import("./api.mjs").Latency} Latency */
/** @typedef {{at: number, started: string, totals: Requests}} Sample `at` is in ms */
/** @typedef {{from: number, to: number, rates: Requests}} Stretch requests a second */

const SHOWN_MS = 60_000;
const LEAST_SECONDS = 3.5;
const POINTS = 30;
const WIDTH = 120;
const HEIGHT = 34;

/** The last sample and the recent rates of each node. */
/** @type {Map<string, {last: Sample, stretches: Stretch[]}>} */
const history = new Map();
/** @type {{at: number, slowest: Latency}[]} */
const latencies = [];

/**
 * Records a sample of each node.
 * @param {Cluster} cluster
 * @param {number} now in ms
 */
export function noteRequests(cluster, now) {
  const told = cluster.nodes.filter((node) => node.status && node.state !== "down");
  for (const { id, status } of told) {
    if (status) note(id, { at: now - status.age_seconds * 1000, started: status.started, totals: status.requests });
  }
  for (const id of history.keys()) if (!told.some((node) => node.id === id)) history.delete(id);
  const slowest = (/** @type {keyof Latency} */ name) => {
    const all = told.flatMap((node) => node.status?.latency_ms[name] ?? []);
    return all.length > 0 ? Math.max(...all) : null;
  };
  latencies.push({
    at: now,
    slowest: {
      read_p50: slowest("read_p50"),
      read_p99: slowest("read_p99"),
      write_p50: slowest("write_p50"),
      write_p99: slowest("write_p99"),
    },
  });
  while (latencies[0].at < now - SHOWN_MS) latencies.shift();
}

/**
 * @param {string} node
 * @param {Sample} sample
 */
function note(node, sample) {
  const known = history.get(node);
  if (!known || known.last.started !== sample.started) {
    history.set(node, { last: sample, stretches: known?.stretches ?? [] });
    return;
  }
  const { last, stretches } = known;
  const seconds = (sample.at - last.at) / 1000;
  // Ages come in whole seconds. Over a shorter time, their rounding would distort the rate.
  if (seconds < LEAST_SECONDS) return;
  const rate = (/** @type {keyof Requests} */ name) => Math.max(0, sample.totals[name] - last.totals[name]) / seconds;
  const rates = { reads: rate("reads"), writes: rate("writes"), refused: rate("refused"), failed: rate("failed") };
  stretches.push({ from: last.at, to: sample.at, rates });
  while (stretches[0].to < sample.at - 2 * SHOWN_MS) stretches.shift();
  known.last = sample;
}

/**
 * The rate of all nodes together at one moment, or `null` if there is no sample.
 * @param {keyof Requests} name
 * @param {number} moment
 */
function rateAt(name, moment) {
  const rates = [...history.values()].flatMap(({ stretches }) => {
    const first = stretches[0];
    const last = stretches[stretches.length - 1];
    if (!first || moment < first.from) return [];
    return (stretches.find((stretch) => moment < stretch.to) ?? last).rates[name];
  });
  return rates.length > 0 ? rates.reduce((sum, rate) => sum + rate, 0) : null;
}

/** @param {number} now in ms */
export function showRequests(now) {
  const moments = Array.from({ length: POINTS }, (_, index) => now - SHOWN_MS + ((index + 1) * SHOWN_MS) / POINTS);
  const rates = (/** @type {keyof Requests} */ name) => moments.map((moment) => rateAt(name, moment));
  const times = (/** @type {keyof Latency} */ name) => latencies.map(({ slowest }) => slowest[name]);
  fill(
    at("requests"),
    line("Reads", rates("reads"), "/s"),
    line("Writes", rates("writes"), "/s"),
    line("Refused or failed", sum(rates("refused"), rates("failed")), "/s", true),
    line("Reads, 99 of 100 within", times("read_p99"), " ms"),
    line("Writes, 99 of 100 within", times("write_p99"), " ms"),
  );
}

/**
 * @param {(number | null)[]} some
 * @param {(number | null)[]} others
 */
function sum(some, others) {
  return some.map((value, index) => (value === null ? null : value + (others[index] ?? 0)));
}

/**
 * @param {string} name
 * @param {(number | null)[]} values
 * @param {string} unit
 * @param {boolean} [isBad] whether a value above zero is a problem
 */
function line(name, values, unit, isBad = false) {
  const last = values[values.length - 1] ?? null;
  const kind = isBad && values.some((value) => value) ? "bad" : "";
  const text = last === null ? "–" : `${rounded(last)}${unit}`;
  return make("div", { class: kind }, make("dt", {}, name), make("dd", {}, text), curve(values));
}

/** @param {(number | null)[]} values */
function curve(values) {
  const top = Math.max(1, ...values.map((value) => value ?? 0));
  const step = WIDTH / Math.max(POINTS, values.length);
  const start = WIDTH - values.length * step;
  const points = values.flatMap((value, index) =>
    value === null
      ? []
      : `${(start + (index + 1) * step).toFixed(1)} ${(HEIGHT - 2 - ((HEIGHT - 5) * value) / top).toFixed(1)}`,
  );
  const attributes = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, "aria-hidden": "true" };
  if (points.length < 2) return make("svg", attributes);
  const [from] = points[0].split(" ");
  const area = `M${from} ${HEIGHT}L${points.join("L")}V${HEIGHT}z`;
  return make("svg", attributes, make("path", { class: "area", d: area }), make("path", { d: `M${points.join("L")}` }));
}
