// The page's knowledge of the buckets: their properties, sizes, leaders and load, and the rights of the token.

import { ask, describe } from "./api.mjs";

/** @typedef {{fields: string[], unique?: boolean, prefix?: string}} Index */
/**
 * @typedef {object} Properties
 * @property {boolean} [exact]
 * @property {boolean} [documents]
 * @property {string} [resolve]
 * @property {boolean} [changes]
 * @property {string} [ttl]
 * @property {string} [group_by]
 * @property {Record<string, Index>} [indexes]
 * @property {Record<string, string>} [index_states]
 * @property {Record<string, Index>} [former_indexes]
 * @property {Record<string, number>} [limits]
 * @property {number} [used_bytes]
 * @property {string[]} [sites]
 * @property {object} [dropping]
 */
/** @typedef {{keys?: number, bytes?: number, expired_bytes?: number, estimated?: boolean}} Contents */
/** @typedef {{rights: string[], buckets: string[], prefix: string | null}} Grant */
/**
 * @typedef {object} Rates
 * @property {string} [bucket]
 * @property {string} [token]
 * @property {number} reads_per_second
 * @property {number} writes_per_second
 * @property {number} read_bytes_per_second
 * @property {number} written_bytes_per_second
 */
/** @typedef {{buckets: Rates[], tokens?: Rates[], followers?: Record<string, number>}} Top */

/** Counting keys makes every node read from its disk. */
const COUNT_EVERY_MS = 60_000;
const LEADERS_EVERY_MS = 5000;
/** A longer list is not polled. It takes about 300 bytes for each bucket. */
const MAX_POLLED_BUCKETS = 500;

export const catalog = {
  /** @type {Map<string, Properties>} buckets with properties of their own, and `unlisted` ones */
  buckets: new Map(),
  /** The time of the last list of all buckets, or 0 if the next view needs a new list. */
  listedAt: 0,
  /** @type {Map<string, Contents> | null} `null` until the keys are counted */
  contents: null,
  countError: "",
  /** @type {Map<string, string | null | undefined>} `null`: the bucket has no leader */
  leaders: new Map(),
  /** @type {Grant | null} `null`: the node reports no restrictions */
  grant: null,
  /** @type {Top | null} */
  top: null,
};

let countedAt = -Infinity;
let leadersAt = 0;
/** @type {Set<string>} opened buckets that the last list did not have */
const unlisted = new Set();
/** @type {Promise<void> | null} */
let counting = null;

/**
 * Whether the token has a right. This only decides which controls are shown: the node checks each request.
 * @param {"read" | "write" | "admin"} right
 * @param {string} [bucket]
 */
export function may(right, bucket = "") {
  const { grant } = catalog;
  if (!grant || grant.rights.includes("admin")) return true;
  const matches = (/** @type {string} */ name) =>
    name.endsWith("*") ? bucket.startsWith(name.slice(0, -1)) : name === bucket;
  return grant.rights.includes(right) && grant.buckets.some(matches);
}

/** The sorted names of the known buckets that the token may read. */
export function bucketNames() {
  const granted = catalog.grant?.buckets.filter((name) => !name.endsWith("*")) ?? [];
  const listed = [...catalog.buckets.keys()].filter((name) => !unlisted.has(name));
  const names = new Set([...listed, ...(catalog.contents?.keys() ?? []), ...granted]);
  return [...names].filter((name) => may("read", name)).sort();
}

export const hasManyBuckets = () => Math.max(catalog.buckets.size, catalog.contents?.size ?? 0) > MAX_POLLED_BUCKETS;

/**
 * Loads the properties of all buckets, and their load. A long list is loaded once, and then only `bucket` is updated.
 * @param {string} [bucket]
 */
export async function loadCatalog(bucket) {
  if (!catalog.listedAt || !hasManyBuckets()) await loadList();
  else if (bucket) await loadBucket(bucket);
  catalog.top = may("admin") ? await ask("v1/top").catch(() => null) : null;
}

async function loadList() {
  const { buckets, grant = null } = await ask("v1/buckets");
  if (JSON.stringify(grant) !== JSON.stringify(catalog.grant)) countedAt = -Infinity;
  catalog.buckets = new Map(Object.entries(buckets));
  unlisted.clear();
  catalog.grant = grant;
  catalog.listedAt = Date.now();
}

/** @param {string} name */
async function loadBucket(name) {
  const properties = await ask(`v1/buckets/${name}`);
  // Any name has default properties, so a mistyped name must not be listed.
  if (!catalog.buckets.has(name)) unlisted.add(name);
  catalog.buckets.set(name, properties);
}

/**
 * Counts the keys of all buckets, unless the last count is recent. A failed count keeps the old figures.
 * @param {number} [maxAgeMs]
 */
export async function loadContents(maxAgeMs = COUNT_EVERY_MS) {
  if (Date.now() - countedAt >= maxAgeMs) counting ??= countKeys();
  await counting;
}

async function countKeys() {
  try {
    catalog.contents = new Map(Object.entries((await ask("v1/buckets?all=true", { waitMs: COUNT_EVERY_MS })).buckets));
    catalog.countError = "";
  } catch (error) {
    catalog.countError = describe(error);
  }
  countedAt = Date.now();
  counting = null;
}

/**
 * Asks for one leader at a time, to leave the browser's few connections to the user.
 * @param {string[]} names
 */
export async function loadLeaders(names) {
  if (Date.now() - leadersAt < LEADERS_EVERY_MS) return;
  leadersAt = Infinity;
  for (const name of names.filter((name) => catalog.buckets.get(name)?.exact)) {
    catalog.leaders.set(name, (await ask(`v1/buckets/${name}`).catch(() => null))?.group?.leader);
  }
  leadersAt = Date.now();
}
