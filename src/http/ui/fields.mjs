// Saves only the changed fields of a JSON object. An edit has no conditions on fields. So the page reads the key, looks
// for conflicts, and makes the edit depend on the ETag of that read. If the key has changed by then, it starts again.

import { describe, patiently } from "./api.mjs";
import { asText, utf8 } from "./bytes.mjs";
import { catalog } from "./catalog.mjs";
import { canonical, parseObject } from "./json.mjs";
import { Merge } from "./merge.mjs";
import { keyUrl, readKey } from "./read.mjs";
import { isConfirmed } from "./widgets.mjs";
import { prepareEdit, prepareWrite } from "./write.mjs";

/** @typedef {import("./json.mjs").Fields} Fields */
/** @typedef {import("./merge.mjs").Replacement} Replacement */
/** @typedef {import("./write.mjs").Outcome} Outcome */

/** The node's limit for one edit. */
const MAX_PATHS = 100;
const MAX_ATTEMPTS = 8;
const QUOTED_CHARACTERS = 300;
const ANY = "*";

const CHANGED = "Somebody else has changed these fields too. Replace their values with yours?";
const CHANGING = "These fields keep changing. Replace them with your values, whatever they hold by then?";
const BUSY =
  "The key changes too often to rule out that somebody changes these fields at the same moment. Save them anyway?";
const TOO_MANY = `The key changes too often to save more than ${MAX_PATHS} fields at once. Change fewer fields.`;

/**
 * The stored object, or `null` if an edit can't change it. An edit would also reformat a value of an exact bucket, and
 * change its type. So that value must already be as an edit leaves it.
 * @param {string} bucket
 * @param {import("./read.mjs").KeyState} state
 */
export function storedFields(bucket, { versions: [version] }) {
  const { documents, exact } = catalog.buckets.get(bucket) ?? {};
  if (!(documents || exact) || !version?.isWhole || version.content_encoding) return null;
  const text = asText(version.data);
  const fields = parseObject(text);
  return fields && (documents || (version.content_type?.includes("json") && canonical(fields) === text))
    ? fields
    : null;
}

/**
 * @param {import("./route.mjs").Path} path
 * @param {Fields[]} bases as for a `Merge`
 * @param {Fields} mine
 * @returns {Promise<Outcome | null>} `null` if the user declines
 */
export async function saveFields(path, bases, mine) {
  /** @type {Map<string, string>} for each pointer, the value that the user has agreed to replace */
  const agreed = new Map();
  let acceptsRisk = false;
  for (let failures = 0; ;) {
    let seen;
    try {
      seen = await patiently(() => readKey(keyUrl(path)));
    } catch (error) {
      return { kind: "refused", reason: describe(error) };
    }
    const theirs = storedFields(path.bucket, seen);
    if (!theirs) return { kind: "conflict", reason: "" };
    const merge = new Merge(bases, mine, theirs);
    if (merge.paths === 0) return { kind: "done", reason: "" };
    const guarded = merge.replacements.filter(({ pointer }) => agreed.get(pointer) !== ANY);
    const conflicts = guarded.filter((it) => it.isConflict && agreed.get(it.pointer) !== canonical(it.theirs));
    if (conflicts.length > 0) {
      if (await mayReplace(conflicts, agreed)) continue;
      return null;
    }

    const isBusy = failures >= MAX_ATTEMPTS;
    const isLarge = merge.paths > MAX_PATHS;
    if (isBusy && isLarge) return { kind: "refused", reason: TOO_MANY };
    if (isBusy && guarded.length > 0 && !acceptsRisk) {
      acceptsRisk = await isConfirmed(BUSY, "Save them", guarded.map(quote).join("\n"));
      if (acceptsRisk) continue;
      return null;
    }

    const outcome = await (isLarge
      ? prepareWrite(path, seen, { ...seen.versions[0], data: utf8(canonical(merge.result)) })()
      : prepareEdit(path, isBusy ? ANY : (seen.etag ?? ANY), merge.edit())());
    // Without an ETag, a later retry could replace newer values. The next save reads the key again instead.
    if (outcome.kind !== "conflict") return isBusy ? { ...outcome, retry: undefined } : outcome;
    if (failures++ > MAX_ATTEMPTS) return outcome;
  }
}

/**
 * Asks whether to replace the values of others, and notes the answer in `agreed`.
 * @param {Replacement[]} conflicts
 * @param {Map<string, string>} agreed
 */
async function mayReplace(conflicts, agreed) {
  // A running counter never keeps the quoted value.
  const isRepeated = conflicts.every(({ pointer }) => agreed.has(pointer));
  for (const { pointer, theirs } of conflicts) agreed.set(pointer, isRepeated ? ANY : canonical(theirs));
  return isConfirmed(isRepeated ? CHANGING : CHANGED, "Replace them", conflicts.map(quote).join("\n"));
}

/** @param {Replacement} replacement */
function quote({ pointer, mine, theirs }) {
  const [yours, now] = [mine, theirs].map(canonical).map((text) => {
    return text.length > QUOTED_CHARACTERS ? `${text.slice(0, QUOTED_CHARACTERS)} …` : text || "(no such field)";
  });
  return `${pointer}\n  now:   ${now}\n  yours: ${yours}`;
}
