// Reads one key, and waits for its next change.

import { Refusal, accepted, pause, send } from "./api.mjs";
import { fromBase64, fromHeader, toBase64Url } from "./bytes.mjs";

/** @typedef {import("./route.mjs").Path} Path */
/**
 * @typedef {object} Version
 * @property {string} version
 * @property {boolean} deleted
 * @property {string | null} content_type
 * @property {string | null} content_encoding
 * @property {Record<string, string>} meta
 * @property {string} modified
 * @property {string | null} [expires]
 * @property {string | null} [revision] only in an exact bucket
 * @property {number} bytes the stored size
 * @property {Uint8Array} data
 * @property {boolean} isWhole false if `data` is only the beginning of the value
 */
/** @typedef {{etag: string | null, versions: Version[]}} KeyState A key without a value has no versions. */

export const META = "starling-meta-";
export const MAX_TEXT_BYTES = 256 * 1024;
const MAX_PICTURE_BYTES = 16 * 2 ** 20;
/** Proxies often end a request after 30 s. */
export const WAIT_MS = 20_000;
/** A busy key is read at most this often. */
const PAUSE_MS = 300;

/**
 * Uses base64, because browsers remove `..` from a path.
 * @param {Path} path
 */
export const keyUrl = ({ bucket, key }) => `v1/kv64/${bucket}/${toBase64Url(key)}`;

/**
 * SVG does not count, because it can contain scripts.
 * @param {string | null} type
 */
export const isPicture = (type) => /^image\/(?!svg)/i.test(type ?? "");

/**
 * @param {string} url
 * @param {AbortSignal} [signal]
 * @returns {Promise<KeyState>}
 */
export async function readKey(url, signal) {
  try {
    return await send(url, { signal }, async (response) => {
      const { status, headers } = await accepted(response);
      // A proxy that compresses the response marks the tag as weak, and weak tags never match.
      const etag = headers.get("ETag")?.replace(/^W\//, "") ?? null;
      if (status === 300) return { etag, versions: (await response.json()).siblings.map(fromSibling) };
      return { etag, versions: [await fromResponse(response)] };
    });
  } catch (error) {
    if (error instanceof Refusal && error.code === "not-found") return { etag: null, versions: [] };
    throw error;
  }
}

/**
 * @param {any} sibling
 * @returns {Version}
 */
function fromSibling({ value, ...fields }) {
  const data = fromBase64(value ?? "");
  return { meta: {}, ...fields, data, bytes: data.length, isWhole: true };
}

/**
 * @param {Response} response
 * @returns {Promise<Version>}
 */
async function fromResponse({ headers, body }) {
  const type = fromHeader(headers.get("Content-Type") ?? "");
  const encoding = headers.get("Content-Encoding");
  const start = await readStart(body, isPicture(type) ? MAX_PICTURE_BYTES : MAX_TEXT_BYTES).catch((error) => {
    // The browser can't decode a value whose stored encoding is wrong.
    if (encoding) return { data: new Uint8Array(), isWhole: false };
    throw error;
  });
  const meta = [...headers].filter(([name]) => name.startsWith(META));
  return {
    version: headers.get("Starling-Version") ?? "",
    deleted: false,
    content_type: type,
    content_encoding: encoding,
    meta: Object.fromEntries(meta.map(([name, value]) => [name.slice(META.length), fromHeader(value)])),
    modified: headers.get("Last-Modified") ?? "",
    expires: headers.get("Starling-Expires"),
    revision: headers.get("Starling-Revision"),
    bytes: Number(headers.get("Content-Length") ?? start.data.length),
    ...start,
  };
}

/**
 * Reads the beginning of a body, and cancels the rest.
 * @param {Response["body"]} body
 * @param {number} maxBytes
 */
async function readStart(body, maxBytes) {
  const reader = body?.getReader();
  const parts = [];
  let length = 0;
  while (reader && length <= maxBytes) {
    const { value } = await reader.read();
    if (!value) break;
    parts.push(value);
    length += value.length;
  }
  reader?.cancel().catch(() => {});
  const data = new Uint8Array(await new Blob(parts).slice(0, maxBytes).arrayBuffer());
  return { data, isWhole: length <= maxBytes };
}

/**
 * Returns once the key may have left this state. Throws if the node does not respond.
 * @param {Path} path
 * @param {KeyState} state
 * @param {AbortSignal} signal
 */
export async function waitForChange(path, { etag }, signal) {
  const options = { method: "HEAD", headers: etag ? { "If-None-Match": etag } : undefined, waitMs: WAIT_MS, signal };
  for (let pauseMs = PAUSE_MS; await pause(pauseMs, signal);) {
    const status = await send(`${keyUrl(path)}?wait=${WAIT_MS}ms`, options, async ({ status }) => status);
    if (status <= 300 || (status === 404 && etag)) return;
    pauseMs = status === 304 || status === 404 ? PAUSE_MS : 10 * PAUSE_MS;
  }
}
