// Sends all requests of the page. /openapi.json describes the responses.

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
 * @property {number} [hints]
 * @property {number} oldest_proof_seconds
 * @property {boolean} overloaded
 * @property {number | null} [clock_ahead_ms]
 * @property {number | null} [slow_sync_ms]
 * @property {string | null} [sick]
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
 * @property {string | null} stop_waits_while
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
 * @property {{finished: string, age_seconds: number} | null} [last_backup]
 * @property {{age_seconds: number, stopped: string[]} | null} [history]
 */

/**
 * @typedef {object} RequestOptions
 * @property {string} [method]
 * @property {Record<string, string>} [headers]
 * @property {string | Uint8Array} [body]
 * @property {AbortSignal} [signal]
 * @property {number} [waitMs] extra time for a request that the node may hold back
 */

/** An error response. */
export class Refusal extends Error {
  /** @param {{status?: number, code?: string, detail?: string, maybe_applied?: boolean, retry_after?: number}} problem */
  constructor({
    status = 0,
    code = "",
    detail = `unexpected response with status ${status}`,
    maybe_applied,
    retry_after,
  }) {
    super(detail);
    this.status = status;
    this.code = code;
    // A proxy's error does not say whether the node got the write.
    this.maybeApplied = maybe_applied ?? status >= 500;
    this.retryMs = 1000 * (retry_after || 1);
  }
}

export const RETRY_MS = 3000;
const MAX_SILENCE_MS = 8000;
/** `fetch` reports no progress of an upload, so the timeout assumes this rate. */
const UPLOAD_BYTES_PER_MS = 50;
/** The longest total wait for a rate limit. */
const PATIENCE_MS = 10_000;

let clockAheadMs = 0;

/** The time by the node's clock, which decides when values expire. */
export const nodeTime = () => Date.now() - clockAheadMs;

/**
 * Sends a request, and reads its response. Throws if the node is silent for too long.
 * @template T
 * @param {string} url
 * @param {RequestOptions} options
 * @param {(response: Response) => Promise<T>} read
 * @returns {Promise<T>}
 */
export async function send(url, { method, headers, body, signal, waitMs = 0 }, read) {
  const timeout = new AbortController();
  const timeoutMs = MAX_SILENCE_MS + waitMs + (body?.length ?? 0) / UPLOAD_BYTES_PER_MS;
  let timer = 0;
  const restartTimer = () => {
    clearTimeout(timer);
    timer = setTimeout(() => timeout.abort(), timeoutMs);
  };
  restartTimer();
  try {
    const response = await fetch(url, {
      method,
      headers: { Accept: "application/json, */*;q=0.5", ...credentials(), ...headers },
      body: /** @type {BodyInit | undefined} */ (body),
      cache: "no-store",
      // A proxy's login page must not pass for a value, or for a successful write.
      redirect: "error",
      signal: signal ? AbortSignal.any([signal, timeout.signal]) : timeout.signal,
    });
    const date = Date.parse(response.headers.get("Date") ?? "");
    if (date) clockAheadMs = Date.now() - date;
    if (method === "HEAD" || response.status === 204) return await read(response);
    // A large value may take any time, as long as data arrives.
    const watched = new TransformStream({
      transform(part, output) {
        restartTimer();
        output.enqueue(part);
      },
    });
    return await read(new Response(response.body?.pipeThrough(watched), response));
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Throws a `Refusal` for an error response.
 * @param {Response} response
 */
export async function accepted(response) {
  if (response.status < 400) return response;
  const problem = await response.json().catch(() => ({}));
  throw new Refusal({ ...problem, status: response.status, retry_after: Number(response.headers.get("Retry-After")) });
}

/**
 * Requests JSON.
 * @param {string} url
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export function ask(url, options = {}) {
  return send(url, options, async (response) => (await accepted(response)).json());
}

/**
 * Repeats a request after each 429, at the time that the node names.
 * @template T
 * @param {() => Promise<T>} request
 * @returns {Promise<T>}
 */
export async function patiently(request) {
  for (let waitedMs = 0; ;) {
    try {
      return await request();
    } catch (error) {
      if (!isLimited(error)) throw error;
      waitedMs += error.retryMs;
      if (waitedMs > PATIENCE_MS) throw error;
      await new Promise((resolve) => setTimeout(resolve, error.retryMs));
    }
  }
}

/**
 * @param {unknown} error
 * @returns {error is Refusal}
 */
export const isLimited = (error) => error instanceof Refusal && error.status === 429;

/**
 * Describes a failed request in a sentence.
 * @param {unknown} error
 */
export function describe(error) {
  if (!(error instanceof Refusal)) return "The node does not respond.";
  if (error.code === "foreign-origin")
    return "The node does not trust this address. Open the page at the node's own address.";
  return `${error.code === "forbidden" ? "Not with this token" : "The node says"}: ${error.message}.`;
}

/** @param {unknown} error */
export const isTemporary = (error) => !(error instanceof Refusal) || error.status === 429 || error.status >= 500;

/**
 * Sleeps, and goes on sleeping while the tab is hidden: all tabs share six connections to the node.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @returns {Promise<boolean>} false if the signal is aborted
 */
export async function pause(ms, signal) {
  await new Promise((resolve) => setTimeout(resolve, ms));
  if (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
  return !signal.aborted;
}
