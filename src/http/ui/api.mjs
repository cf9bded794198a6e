// The page's only way to its node. What the node answers is described in /openapi.json.

import { credentials } from "./token.mjs";

/** @typedef {{label: string, text: string, command: string | null}} Advice */
/** @typedef {{severity: string, code: string, sentence: string, why: string, advice: Advice[], also: string[]}} Verdict */
/** @typedef {{reads: number, writes: number, refused: number, failed: number}} Requests */
/** @typedef {{read_p50: number | null, read_p99: number | null, write_p50: number | null, write_p99: number | null}} Latency */
/**
 * @typedef {object} Status
 * @property {number} age_seconds
 * @property {string} started
 * @property {number} disk_bytes
 * @property {number | null} free_bytes
 * @property {boolean} takes_writes
 * @property {number} incomplete_partitions
 * @property {number} damaged_keys
 * @property {string[]} alarms
 * @property {number} oldest_proof_seconds
 * @property {boolean} overloaded
 * @property {number | null} [clock_ahead_ms]
 * @property {number | null} [slow_sync_ms]
 * @property {Requests} requests
 * @property {Latency} latency_ms
 */
/**
 * @typedef {object} ClusterNode
 * @property {string} id
 * @property {string | null} http
 * @property {string} state
 * @property {string} role
 * @property {number} vnodes
 * @property {string | null} software
 * @property {string | null} since
 * @property {boolean} may_stop
 * @property {boolean | null} [tls]
 * @property {Status | null} status
 */
/**
 * @typedef {object} Transition
 * @property {number} to_layout
 * @property {string} phase
 * @property {number} partitions_total
 * @property {number} partitions_done
 * @property {number} bytes_moved
 * @property {number | null} eta_seconds
 */
/**
 * @typedef {object} Cluster
 * @property {string} cluster_id
 * @property {number} epoch
 * @property {number} layout_version
 * @property {number} replication_factor
 * @property {number} partitions
 * @property {string} this_node
 * @property {ClusterNode[]} nodes
 * @property {Transition | null} transition
 * @property {Verdict | null} verdict
 * @property {{wanted: number, partitions: number[]}} [copies]
 * @property {{wanted: number, partitions: number[]}[]} bucket_copies
 */

/** The node answered that it can't do what it was asked. */
export class Refusal extends Error {
  /** @param {{status?: number, code?: string, detail?: string, maybe_applied?: boolean}} problem */
  constructor({ status = 0, code = "", detail = "the answer is none that this page knows", maybe_applied = false }) {
    super(detail);
    this.status = status;
    this.code = code;
    this.maybeApplied = maybe_applied;
  }
}

/** How far this machine's clock is ahead of the node's, in ms. */
let ahead = 0;

/** The time by the node's clock, by which values expire, in ms. */
export const nodeTime = () => Date.now() - ahead;

/** How long the node may be silent. */
const PATIENCE_MS = 8000;

/**
 * Sends a request to the node, and reads its answer. All requests of the page go through here.
 *
 * It throws a `Refusal` where the node refuses, and another error where it does not answer.
 * @template T
 * @param {string} path
 * @param {{body?: object, signal?: AbortSignal, waiting?: {ms: number, etag: string | null}}} how a body makes it a
 *   POST; the signal cancels the request; `waiting` makes it a HEAD that the node may hold for so long
 * @param {(answer: Response) => Promise<T>} read
 * @returns {Promise<T>}
 */
async function send(path, { body, signal, waiting }, read) {
  signal?.throwIfAborted();
  const patience = new AbortController();
  const cancel = () => patience.abort();
  signal?.addEventListener("abort", cancel);
  let timer = 0;
  const wait = () => {
    clearTimeout(timer);
    timer = setTimeout(cancel, PATIENCE_MS + (waiting?.ms ?? 0));
  };
  wait();
  try {
    const answer = await fetch(path, {
      method: body ? "POST" : waiting ? "HEAD" : "GET",
      headers: {
        Accept: "application/json, */*;q=0.5",
        ...credentials(),
        ...(body && { "Content-Type": "application/json" }),
        ...(waiting?.etag && { "If-None-Match": waiting.etag }),
      },
      body: body && JSON.stringify(body),
      cache: "no-store",
      signal: patience.signal,
    });
    const date = Date.parse(answer.headers.get("Date") ?? "");
    if (date) ahead = Date.now() - date;
    if (waiting) return await read(answer);
    if (answer.status >= 400) throw new Refusal({ ...(await answer.json()), status: answer.status });
    // A large value may take long, as long as it keeps coming.
    const coming = new TransformStream({
      transform(part, to) {
        wait();
        to.enqueue(part);
      },
    });
    const { status, headers } = answer;
    return await read(new Response(answer.body?.pipeThrough(coming), { status, headers }));
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", cancel);
  }
}

/**
 * Asks the node for JSON.
 * @param {string} path
 * @param {{body?: object, signal?: AbortSignal}} [how]
 * @returns {Promise<any>}
 */
export function ask(path, how = {}) {
  return send(path, how, (answer) => answer.json());
}

/**
 * Fetches the beginning of what is stored, and cancels the rest.
 * @param {string} path
 * @param {number} most in bytes
 * @param {AbortSignal} signal
 * @returns {Promise<{status: number, headers: Headers, start: Uint8Array, isWhole: boolean}>}
 */
export function fetchStart(path, most, signal) {
  return send(path, { signal }, async ({ status, headers, body }) => {
    const reader = body?.getReader();
    const parts = [];
    let length = 0;
    let isWhole = !reader;
    while (reader && !isWhole && length <= most) {
      const { done, value } = await reader.read();
      if (value) parts.push(value);
      length += value?.length ?? 0;
      isWhole = done;
    }
    reader?.cancel().catch(() => {});
    const start = new Uint8Array(await new Blob(parts).arrayBuffer()).subarray(0, most);
    return { status, headers, start, isWhole: isWhole && length <= most };
  });
}

/**
 * Fetches all versions of a key; `null` if it has only one.
 * @param {string} path
 * @param {AbortSignal} [signal]
 * @returns {Promise<{context: string, siblings: any[]} | null>}
 */
export function fetchSiblings(path, signal) {
  return send(path, { signal }, async (answer) => (answer.status === 300 ? answer.json() : null));
}

/**
 * Fetches what is stored, as a browser would save it.
 * @param {string} path
 */
export function fetchValue(path) {
  return send(path, {}, (answer) => answer.blob());
}

/** How long one request waits for a change. Proxies often end a request after 30 s. */
const WAIT_MS = 20_000;

/**
 * Waits for a while until a key has changed, and returns the status of the response.
 * @param {string} path
 * @param {string | null} etag that of the known value; `null` waits for any value
 * @param {AbortSignal} signal
 */
export function waitAt(path, etag, signal) {
  return send(`${path}?wait=${WAIT_MS}ms`, { signal, waiting: { ms: WAIT_MS, etag } }, async ({ status }) => status);
}
