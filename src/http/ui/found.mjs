// How a found key is shown: where it lies, what each replica has, and its values.

import { asHex, asText, linkTo, writePath } from "./bytes.mjs";
import { make, sign } from "./dom.mjs";
import { valueAt } from "./lookup.mjs";
import { clock, count, size } from "./words.mjs";

/** @typedef {import("./bytes.mjs").Path} Path */
/** @typedef {import("./lookup.mjs").Place} Place */
/** @typedef {import("./lookup.mjs").Replica} Replica */
/** @typedef {import("./lookup.mjs").Found} Found */
/** @typedef {import("./lookup.mjs").Version} Version */

/** Of longer values, the beginning is shown. */
const SHOWN_CHARACTERS = 2000;
const SHOWN_BYTES = 128;

/**
 * Says in a sentence what was found.
 * @param {Path} path
 * @param {Place} place
 * @param {Found} found
 */
export function summaryOf(path, place, found) {
  const name = writePath(path);
  if (found.status === 200) return `${name} has one value.`;
  if (found.status === 300)
    return `${name} has ${count(found.versions.length, "version")}, written at the same time. All are kept until you choose.`;
  if (found.status === 404) return `${name} has no value.`;
  if (found.status === 403) return `${name} can't be read with this token: ${found.detail}.`;
  const up = place.replicas.filter((replica) => replica.reachable).length;
  return `${name} can't be read now: ${up} of ${count(place.replicas.length, "replica")} answer. ${found.detail}`;
}

/**
 * @param {Path} path
 * @param {Place} place
 * @param {Found} found
 * @param {boolean} fromAny whether one copy was enough
 */
export function foundKey(path, place, found, fromAny) {
  const isOpen = found.status > 300 && found.status !== 404;
  return [
    place.bucket.exact
      ? make("p", {}, "Its bucket is ", make("b", {}, "exact"), ". All keys of the bucket are kept on")
      : make("p", {}, "It falls into partition ", make("b", {}, place.partition), ", which is kept on"),
    make(
      "ul",
      { class: "replicas" },
      place.replicas.map((replica) => replicaCard(replica, place.bucket.group)),
    ),
    fromAny && make("p", {}, "This is what one copy has. Others may have newer values."),
    isOpen && !fromAny && make("button", { type: "button", "data-act": "any" }, "Read what is left"),
    make(
      "ul",
      { class: "versions" },
      found.versions.map((version) => versionCard(path, version, found, fromAny)),
    ),
  ];
}

/**
 * @param {Replica} replica
 * @param {import("./lookup.mjs").Group} [group] of an exact bucket
 */
function replicaCard({ node, reachable, incomplete, versions, hints }, group) {
  const held = versions ?? [];
  const hasValue = held.some((version) => !version.deleted);
  const holds = held.length === 0 ? "holds nothing" : hasValue ? count(held.length, "version") : "deleted";
  const kind = !reachable ? "bad" : incomplete ? "info" : "ok";
  return make(
    "li",
    { "data-key": node },
    sign(kind),
    " ",
    make("b", {}, node),
    make("small", {}, !reachable ? "no answer" : incomplete ? "being filled" : holds),
    group?.leader === node && make("small", {}, "leader"),
    hints > 0 && make("small", {}, `${count(hints, "write")} to be brought`),
  );
}

/**
 * @param {Path} path
 * @param {Version} version
 * @param {Found} found
 * @param {boolean} fromAny
 */
function versionCard(path, version, { versions }, fromAny) {
  const text = preview(version);
  const name = text.slice(0, 60);
  const about = [
    `written ${clock(version.modified)}`,
    version.revision && `revision ${version.revision}`,
    version.expires && `expires ${clock(version.expires)}`,
    !version.deleted && size(version.bytes),
    !version.isWhole && "only its beginning is shown",
    version.content_encoding,
    version.content_type,
    ...Object.entries(version.meta).map(([name, value]) => `${name}: ${value}`),
  ];
  const raw = valueAt(path, { version: version.version, fromAny });
  return make(
    "li",
    { "data-key": version.version },
    make(version.start.length > 0 ? "pre" : "em", { dir: "auto" }, text),
    make("small", {}, about.filter((part) => part).join(", ")),
    make(
      "div",
      {},
      !version.deleted && make("a", { href: raw, download: "value", "aria-label": `Download: ${name}` }, "Download"),
      versions.length > 1 &&
        !fromAny &&
        make(
          "button",
          {
            type: "button",
            "data-act": "keep",
            "data-version": version.version,
            "aria-label": `Keep this one: ${name}`,
          },
          "Keep this one",
        ),
    ),
  );
}

/**
 * The beginning of a value: as a text if it is one, else its bytes.
 * @param {Version} version
 */
export function preview({ deleted, start, isWhole }) {
  if (deleted || start.length === 0) return deleted ? "deleted" : "empty";
  const text = asText(start, undefined, !isWhole);
  const shown = text?.slice(0, SHOWN_CHARACTERS) ?? asHex(start.subarray(0, SHOWN_BYTES));
  const isCut = !isWhole || (text === null ? start.length > SHOWN_BYTES : text.length > SHOWN_CHARACTERS);
  return `${shown}${isCut ? " …" : ""}`;
}

/**
 * @param {Path[]} keys
 * @param {string} bucket
 * @param {string | null} next
 */
export function foundKeys(keys, bucket, next) {
  return [
    make(
      "ul",
      { class: "keys" },
      keys.map((path) => make("li", {}, make("a", { href: linkTo(path) }, writePath(path)))),
    ),
    next !== null && make("button", { type: "button", "data-act": "more", "data-bucket": bucket }, "Show more"),
  ];
}
