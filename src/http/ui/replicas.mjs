// The replicas of a key, and the versions that each of them holds.

import { ask } from "./api.mjs";
import { toBase64Url } from "./bytes.mjs";
import { catalog } from "./catalog.mjs";
import { make, sign } from "./dom.mjs";
import { small } from "./widgets.mjs";
import { count } from "./words.mjs";

/** @typedef {{node: string, reachable: boolean, incomplete: boolean, versions: {deleted: boolean}[] | null, hints: number}} Replica */

/**
 * @param {import("./route.mjs").Path} path
 * @param {AbortSignal} signal
 */
export async function replicasView({ bucket, key }, signal) {
  /** @type {{partition: number, replicas: Replica[]}} */
  const { partition, replicas } = await ask(`v1/explain64/${bucket}/${toBase64Url(key)}`, { signal });
  const isExact = catalog.buckets.get(bucket)?.exact;
  const leader = isExact && (await ask(`v1/buckets/${bucket}`, { signal })).group?.leader;
  const about = isExact
    ? "The bucket is exact: these nodes store all its keys."
    : `The key is in partition ${partition}.`;
  const cards = replicas.map((replica) => card(replica, replica.node === leader));
  return [make("h2", {}, "Replicas"), make("p", { class: "about" }, about), make("ul", { class: "replicas" }, cards)];
}

/**
 * @param {Replica} replica
 * @param {boolean} isLeader
 */
function card({ node, reachable, incomplete, versions, hints }, isLeader) {
  const held = versions ?? [];
  const hasValue = held.some((version) => !version.deleted);
  const holds = held.length === 0 ? "holds nothing" : hasValue ? count(held.length, "version") : "deleted";
  return make(
    "li",
    {},
    sign(!reachable ? "bad" : incomplete ? "info" : "ok"),
    " ",
    make("b", {}, node),
    small(!reachable ? "no response" : incomplete ? "receiving data" : holds),
    small(isLeader && "leader"),
    small(hints > 0 && `${count(hints, "hint")} to deliver`),
  );
}
