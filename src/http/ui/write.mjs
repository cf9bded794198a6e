// Sends the page's writes. Each has a condition and an Idempotency-Key, so it can't replace a value that the user has
// not seen, and can be sent again. `If-Match` is the one condition that works in every kind of bucket.

import { Refusal, accepted, describe, nodeTime, patiently, send } from "./api.mjs";
import { toBase64Url, toHeader, utf8 } from "./bytes.mjs";
import { META, keyUrl } from "./read.mjs";

/** @typedef {import("./read.mjs").KeyState} KeyState */
/** @typedef {import("./read.mjs").Version} Version */
/** @typedef {{kind: "done" | "conflict" | "unknown" | "refused", reason: string, retry?: Write}} Outcome */
/** @typedef {() => Promise<Outcome>} Write Every call sends the same request. */

/**
 * @param {import("./route.mjs").Path} path
 * @param {KeyState} seen the state that the write replaces
 * @param {Version | null} value `null` deletes the key
 * @returns {Write}
 */
export function prepareWrite(path, seen, value) {
  const url = keyUrl(path) + (value ? ttlQuery(seen, value) : "");
  /** @type {Record<string, string>} */
  const condition = seen.etag ? { "If-Match": seen.etag } : { "If-None-Match": "*" };
  return prepare(url, value ? "PUT" : "DELETE", { ...condition, ...(value && headersOf(value)) }, value?.data);
}

/**
 * Prepares a write that fails if the key has a value. The new value gets the `ttl` of its bucket.
 * @param {import("./route.mjs").Path} path
 * @param {string} type
 * @param {string} text
 */
export function prepareCreation(path, type, text) {
  return prepare(keyUrl(path), "PUT", { "If-None-Match": "*", "Content-Type": type }, utf8(text));
}

/**
 * @param {import("./route.mjs").Path} path
 * @param {string} etag or `*`. Without a condition, an edit would create a deleted key again
 * @param {string} edit
 */
export function prepareEdit(path, etag, edit) {
  return prepare(keyUrl(path), "POST", { "If-Match": etag, "Content-Type": "application/json" }, utf8(edit));
}

/**
 * @param {string} url
 * @param {string} method
 * @param {Record<string, string>} given
 * @param {Uint8Array} [body]
 * @returns {Write}
 */
function prepare(url, method, given, body) {
  // `randomUUID` needs TLS.
  const headers = { ...given, "Idempotency-Key": `ui-${toBase64Url(crypto.getRandomValues(new Uint8Array(16)))}` };
  let mayBeApplied = false;
  return async function write() {
    try {
      await patiently(() => send(url, { method, headers, body }, accepted));
      return { kind: "done", reason: "" };
    } catch (error) {
      const reason = describe(error);
      if (error instanceof Refusal && error.status === 412) return { kind: "conflict", reason };
      // A refused retry says nothing about an earlier attempt.
      mayBeApplied ||= !(error instanceof Refusal) || error.maybeApplied;
      return mayBeApplied ? { kind: "unknown", reason, retry: write } : { kind: "refused", reason };
    }
  };
}

/** @param {Version} value */
function headersOf({ content_type: type, content_encoding: encoding, meta }) {
  const all = Object.entries(meta).map(([name, text]) => [META + name, text]);
  if (type) all.push(["Content-Type", type]);
  if (encoding) all.push(["Content-Encoding", encoding]);
  return Object.fromEntries(all.map(([name, text]) => [name, toHeader(text)]));
}

/**
 * @param {KeyState} seen
 * @param {Version} value
 */
function ttlQuery({ versions }, { expires, version }) {
  if (!expires) return "?ttl=none";
  if (versions.length === 1) return "?ttl=keep";
  // `keep` can't choose among siblings. A draft whose version has expired gets the default of its bucket.
  const leftMs = Date.parse(expires) - nodeTime();
  const hasExpired = leftMs <= 0 && !versions.some((seen) => seen.version === version);
  return hasExpired ? "" : `?ttl=${Math.max(1, leftMs)}ms`;
}
