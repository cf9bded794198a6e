// The live view of a bucket's changes. Its memory and its request rate are bounded, however busy the bucket is.

import { RETRY_MS, Refusal, ask, describe, isTemporary, pause } from "./api.mjs";
import { fill, make } from "./dom.mjs";
import { addPreviews, keyTable, nameOf, prefixQuery } from "./listing.mjs";
import { WAIT_MS } from "./read.mjs";
import { button, command } from "./widgets.mjs";
import { clock } from "./words.mjs";

/** @typedef {import("./listing.mjs").Entry} Entry */

const MAX_ROWS = 100;
const PAUSE_MS = 500;
/** After this many changes without catching up, the view skips to the present. */
const MAX_BACKLOG = 1000;
/** A position grows with the cluster, and proxies limit the length of a URL. */
const MAX_URL_POSITION_CHARS = 2000;

/**
 * @param {string} url
 * @param {string} position
 * @param {AbortSignal} signal
 */
function waitForChanges(url, position, signal) {
  const waitUrl = `${url}&wait=${WAIT_MS}ms`;
  const options = { signal, waitMs: WAIT_MS };
  if (position.length > MAX_URL_POSITION_CHARS) {
    const headers = { "Content-Type": "text/plain" };
    return ask(waitUrl, { ...options, method: "POST", headers, body: position });
  }
  return ask(`${waitUrl}&since=${encodeURIComponent(position)}`, options);
}

/**
 * @param {string} bucket
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
export function liveView(bucket, prefix, signal) {
  const summary = make("p", { id: "summary", role: "status" }, "Connecting …");
  const results = make("div");
  const url = `v1/changes/${bucket}?${prefixQuery(prefix)}&limit=${MAX_ROWS}`;
  /** @type {Entry[]} */
  let entries = [];
  /** @type {string | null} */
  let position = null;
  let backlog = 0;
  let gap = "";
  let running = new AbortController();

  /** @param {AbortSignal} stop */
  async function showNextPage(stop) {
    position ??= /** @type {string} */ ((await ask(url, { signal: stop })).next);
    fill(summary, `Following changes. The last ${MAX_ROWS} changed keys appear here, the newest first.${gap}`);
    const page = await waitForChanges(url, position, stop);
    // A reset begins a copy of the whole bucket.
    const changes = /** @type {Entry[]} */ (page.reset ? [] : page.changes.reverse());
    await addPreviews(bucket, changes, stop);
    stop.throwIfAborted();
    const changed = new Set(changes.map(nameOf));
    entries = [...changes, ...entries.filter((entry) => !changed.has(nameOf(entry)))].slice(0, MAX_ROWS);
    fill(results, keyTable(bucket, entries));
    position = page.next;
    backlog = page.caught_up ? 0 : backlog + changes.length;
    if (page.reset || backlog >= MAX_BACKLOG) {
      position = null;
      backlog = 0;
      gap = ` Some changes before ${clock(Date.now())} were skipped.`;
    }
  }

  async function follow() {
    running = new AbortController();
    const stop = AbortSignal.any([signal, running.signal]);
    for (let pauseMs = 0; await pause(pauseMs, stop); ) {
      try {
        await showNextPage(stop);
        pauseMs = PAUSE_MS;
      } catch (error) {
        if (stop.aborted) return;
        const isOff = error instanceof Refusal && error.code === "changes-off";
        const advice = [
          "This bucket does not list its changes. To switch that on:",
          command(`starling bucket set ${bucket} --changes true`),
        ];
        fill(summary, isOff ? advice : describe(error));
        if (!isOff && !isTemporary(error)) return;
        if (isOff) position = null;
        pauseMs = RETRY_MS;
      }
    }
  }

  const toggle = button("Pause", () => {
    const wasPaused = running.signal.aborted;
    fill(toggle, wasPaused ? "Pause" : "Resume");
    if (wasPaused) return follow();
    running.abort();
    fill(summary, "Paused.");
  });
  follow();
  return [make("div", { class: "live" }, toggle, summary), results];
}
