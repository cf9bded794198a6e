// What the page asks about one key, and how it writes it.

import { Refusal, ask, fetchSiblings, fetchStart, fetchValue, nodeTime, waitAt } from "./api.mjs";
import { fromBase64, toBase64Url } from "./bytes.mjs";

/** @typedef {import("./bytes.mjs").Path} Path */
/** @typedef {{version: string, deleted: boolean, bytes: number, modified: string}} HeldVersion */
/** @typedef {{node: string, reachable: boolean, incomplete: boolean, versions: HeldVersion[] | null, hints: number}} Replica */
/** @typedef {{leader: string | null, members: {node: string, role: string}[]}} Group */
/** @typedef {{exact?: boolean, group?: Group}} Properties */
/** @typedef {{partition: number, n: number, replicas: Replica[], bucket: Properties}} Place */
/**
 * One version of a key, with what belongs to it, and the beginning of its value.
 * @typedef {object} Version
 * @property {string} version
 * @property {boolean} deleted
 * @property {string | null} content_type
 * @property {string | null} content_encoding
 * @property {Record<string, string>} meta
 * @property {string} modified
 * @property {string | null} expires
 * @property {string | null} [revision] in an exact bucket
 * @property {number} bytes
 * @property {Uint8Array} start
 * @property {boolean} isWhole whether that is all of the value
 */
/**
 * What a read has found, with the status of its answer.
 * @typedef {{status: number, versions: Version[], detail: string, etag?: string | null}} Found
 */

/** How much of a value is fetched to show it: a multiple of 3, as in base64. */
const START_BYTES = 9000;
/** Versions that are larger together are fetched one by one, to see only their beginnings. */
const MOST_BYTES = 1_000_000;
/** Of large versions, so many are shown. */
const MOST_VERSIONS = 20;

/**
 * Which nodes keep a key, and what each of them has.
 * @param {Path} path
 * @param {AbortSignal} signal
 * @returns {Promise<Place>}
 */
export async function explain({ bucket, key }, signal) {
  const [place, properties] = await Promise.all([
    ask(`v1/explain64/${bucket}/${toBase64Url(key)}`, { signal }),
    // The key can be shown without them.
    ask(`v1/buckets/${bucket}`, { signal }).catch(() => ({})),
  ]);
  return { ...place, bucket: properties };
}

/**
 * The versions that the replicas have, each once.
 * @param {Place} place
 */
export function versionsIn({ replicas }) {
  const all = replicas.flatMap((replica) => replica.versions ?? []);
  return [...new Map(all.map((held) => [held.version, held])).values()];
}

/**
 * Where a value is, or one of its versions.
 * @param {Path} path
 * @param {{version?: string, fromAny?: boolean}} [which] `fromAny`: one copy is enough, for when the others are gone
 */
export function valueAt({ bucket, key }, { version, fromAny } = {}) {
  const asked = [version && `version=${version}`, fromAny && "r=1"].filter(Boolean).join("&");
  return `v1/kv64/${bucket}/${toBase64Url(key)}${asked && `?${asked}`}`;
}

/**
 * Reads what a key holds, of large values only the beginning.
 * @param {Path} path
 * @param {Place} place what its replicas have
 * @param {boolean} fromAny
 * @param {AbortSignal} signal
 * @returns {Promise<Found>}
 */
export async function read(path, place, fromAny, signal) {
  const held = versionsIn(place);
  const nothing = { status: 404, versions: [], detail: "" };
  const isKnown = place.replicas.every((replica) => replica.reachable && !replica.incomplete);
  if (isKnown && held.every((version) => version.deleted)) return nothing;
  try {
    const answer = await fetchStart(valueAt(path, { fromAny }), START_BYTES, signal);
    const etag = answer.headers.get("ETag");
    if (answer.status === 200) return { status: 200, versions: [fromHeaders(answer)], detail: "", etag };
    const versions = await readSiblings(path, held, fromAny, signal);
    return { status: versions.length > 1 ? 300 : 200, versions, detail: "", etag };
  } catch (error) {
    if (!(error instanceof Refusal) || error.status === 401) throw error;
    return error.status === 404 ? nothing : { status: error.status, versions: [], detail: error.message };
  }
}

/** A busy key is shown again at most this often. */
const LEAST_PAUSE_MS = 300;
const PAUSE_AFTER_ERROR_MS = 3000;

/**
 * Waits until a key no longer holds what was found.
 * @param {Path} path
 * @param {Found} found
 * @param {() => boolean} isWanted while this is false, no request is sent
 * @param {AbortSignal} signal
 * @returns {Promise<boolean>} false if the signal has ended the wait, or if changes of the key can't be seen
 */
export async function hasChanged(path, { status, etag = null }, isWanted, signal) {
  if (status !== 404 && etag === null) return false;
  for (let pauseMs = LEAST_PAUSE_MS; ; ) {
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    if (signal.aborted) return false;
    if (!isWanted()) continue;
    const now = await waitAt(valueAt(path), etag, signal).catch(() => 503);
    // The token lacks the right, or the node's release can't wait.
    if ([400, 401, 403].includes(now)) return false;
    const isDifferent = now <= 300 || (now === 404 && status !== 404);
    if (isDifferent && isWanted()) return !signal.aborted;
    pauseMs = now > 404 ? PAUSE_AFTER_ERROR_MS : LEAST_PAUSE_MS;
  }
}

/**
 * @param {Path} path
 * @param {HeldVersion[]} held
 * @param {boolean} fromAny
 * @param {AbortSignal} signal
 */
async function readSiblings(path, held, fromAny, signal) {
  if (held.reduce((sum, { bytes }) => sum + bytes, 0) <= MOST_BYTES) {
    const found = await fetchSiblings(valueAt(path, { fromAny }), signal);
    if (found) return found.siblings.map(fromJson);
  }
  const starts = held.slice(0, MOST_VERSIONS).map(async ({ version }) => {
    try {
      return [fromHeaders(await fetchStart(valueAt(path, { version, fromAny }), START_BYTES, signal))];
    } catch (error) {
      // A replica had it that was behind the others.
      if (error instanceof Refusal && error.status === 404) return [];
      throw error;
    }
  });
  return (await Promise.all(starts)).flat();
}

/**
 * @param {{headers: Headers, start: Uint8Array, isWhole: boolean}} answer
 * @returns {Version}
 */
function fromHeaders({ headers, start, isWhole }) {
  const meta = [...headers].filter(([name]) => name.startsWith(META));
  return {
    version: headers.get("Starling-Version") ?? "",
    deleted: headers.has("Starling-Deleted"),
    content_type: headers.get("Content-Type"),
    content_encoding: headers.get("Content-Encoding"),
    meta: Object.fromEntries(meta.map(([name, value]) => [name.slice(META.length), value])),
    modified: headers.get("Last-Modified") ?? "",
    expires: headers.get("Starling-Expires"),
    revision: headers.get("Starling-Revision"),
    bytes: Number(headers.get("Content-Length") ?? start.length),
    start,
    isWhole,
  };
}

const META = "starling-meta-";

/**
 * @param {any} sibling whose value is in base64
 * @returns {Version}
 */
function fromJson({ value, ...about }) {
  const text = value ?? "";
  const bytes = (text.length / 4) * 3 - (/=*$/.exec(text)?.[0].length ?? 0);
  const start = fromBase64(text.slice(0, (START_BYTES / 3) * 4));
  return { expires: null, ...about, bytes, start, isWhole: start.length === bytes };
}

/**
 * Writes one of a key's versions in place of all that were shown.
 * @param {Path} path
 * @param {Version[]} shown
 * @param {string} name the version's
 * @returns {Promise<string | null>} what went wrong
 */
export async function keep(path, shown, name) {
  const found = await fetchSiblings(valueAt(path));
  const kept = found?.siblings.find(({ version }) => version === name);
  const isSame = (/** @type {{version: string}} */ { version }) => shown.some((one) => one.version === version);
  // The context stands for all that this read has found: nothing may be among it that nobody has seen.
  if (!found || !kept || !found.siblings.every(isSame)) return "The key has changed meanwhile: look again, then choose.";
  const { deleted, value, content_type, content_encoding, meta, expires } = kept;
  const left = expires ? Math.max(1, Date.parse(expires) - nodeTime()) : 0;
  const stored = { value, content_type, content_encoding, meta, ttl: expires ? `${left}ms` : "none" };
  const operation = {
    method: deleted ? "DELETE" : "PUT",
    bucket: path.bucket,
    key64: toBase64Url(path.key),
    context: found.context,
    ...(!deleted && stored),
  };
  const { results } = await ask("v1/batch", { body: { operations: [operation] } });
  const [{ status, detail, maybe_applied: isMaybe }] = results;
  if (status < 400) return null;
  return isMaybe ? `${detail} It may have been written all the same.` : detail;
}

/**
 * A page of a bucket's keys.
 * @param {string} bucket
 * @param {string | null} cursor
 * @param {AbortSignal} signal
 * @returns {Promise<{keys: Path[], next: string | null}>}
 */
export async function list(bucket, cursor, signal) {
  const more = cursor ? `&cursor=${encodeURIComponent(cursor)}` : "";
  const { keys, next } = await ask(`v1/keys/${bucket}?limit=50${more}`, { signal });
  const bytes = (/** @type {{key?: string, key64?: string}} */ { key, key64 }) =>
    key64 === undefined ? new TextEncoder().encode(key) : fromBase64(key64);
  return { keys: keys.map((/** @type {object} */ key) => ({ bucket, key: bytes(key) })), next };
}

/**
 * Saves a value as a file, where its link would not do: a link can't carry a token.
 * @param {HTMLAnchorElement} link
 */
export async function save({ href, download }) {
  const url = URL.createObjectURL(await fetchValue(href));
  const file = document.createElement("a");
  file.href = url;
  file.download = download;
  file.click();
  URL.revokeObjectURL(url);
}
