// Finds a key, and writes what is chosen of its siblings.

import { Refusal } from "./api.mjs";
import { linkTo, readPath, writePath } from "./bytes.mjs";
import { at, fill, notice } from "./dom.mjs";
import { foundKey, foundKeys, preview, summaryOf } from "./found.mjs";
import { explain, hasChanged, keep, list, read, save, versionsIn } from "./lookup.mjs";
import { choosePartition } from "./ring.mjs";
import { hasToken } from "./token.mjs";
import { count } from "./words.mjs";

/** @typedef {import("./bytes.mjs").Path} Path */
/** @typedef {import("./lookup.mjs").Found} Found */

/**
 * The key that was last looked for: `fromAny` says whether one copy is enough, `held` which versions the replicas had
 * (`null`: not known).
 * @type {{path: Path, fromAny: boolean, held: string | null, found: Found | null} | null}
 */
let shown = null;
/** @type {{keys: Path[], next: string | null}} */
let listed = { keys: [], next: null };
/** Ends the requests of the last search, once there is another one. */
let search = new AbortController();

function beginSearch() {
  search.abort();
  search = new AbortController();
  return search.signal;
}

/** Finds what is typed, and what the page's address names. */
export function findOnInput() {
  const field = /** @type {HTMLInputElement} */ (at("path"));
  const find = (/** @type {string} */ text) => {
    const path = readPath(text);
    if (typeof path === "string") return tell(path);
    field.value = writePath(path);
    if (location.hash !== linkTo(path)) history.pushState(null, "", linkTo(path));
    return path.key.length > 0 ? look(path) : lookThrough(path.bucket, null);
  };
  const follow = () => location.hash.length > 1 && find(location.hash.slice(1));
  at("find").addEventListener("submit", (event) => {
    event.preventDefault();
    find(field.value);
  });
  at("found").addEventListener("click", act);
  addEventListener("hashchange", follow);
  follow();
}

/** Looks again after nodes went or came. */
export function findAgain() {
  if (shown && !isAsking()) look(shown.path, shown.fromAny, shown);
}

const isAsking = () => /** @type {HTMLDialogElement} */ (at("sure")).open;

/**
 * Shows a key again once it has changed. A hidden page does not wait: browsers share six connections among all tabs.
 * @param {Path} path
 * @param {Found} found
 * @param {AbortSignal} signal
 */
async function lookAfterChange(path, found, signal) {
  const isWanted = () => !document.hidden && !isAsking();
  if (await hasChanged(path, found, isWanted, signal)) look(path, false, { path, fromAny: false, held: null, found });
}

/**
 * Says why there is nothing to show.
 * @param {string} trouble
 */
function tell(trouble) {
  beginSearch();
  shown = null;
  at("summary").textContent = trouble;
  fill(at("found"));
}

/** @param {unknown} error */
function wordsOf(error) {
  if (!(error instanceof Refusal)) return "The node does not answer.";
  if (error.code === "foreign-origin") {
    return "Open this page at the node's own address: at this one, the node can't tell that the page is its own.";
  }
  return error.code === "forbidden" ? `Not with this token: ${error.message}.` : error.message;
}

/** @param {unknown} error */
function complain(error) {
  tell(wordsOf(error));
}

/**
 * @param {Path} path
 * @param {boolean} fromAny
 * @param {typeof shown} before what is shown of this key already: its value is fetched only if it may have changed
 */
async function look(path, fromAny = false, before = null) {
  const signal = beginSearch();
  shown = { path, fromAny, held: before?.held ?? null, found: before?.found ?? null };
  try {
    const place = await explain(path, signal);
    const held = versionsIn(place)
      .map(({ version }) => version)
      .sort()
      .join();
    const isKnown = before?.found && before.held === held && (before.found.status <= 300 || before.found.status === 404);
    const found = isKnown && before.found ? before.found : await read(path, place, fromAny, signal);
    if (signal.aborted) return;
    shown = { path, fromAny, held, found };
    choosePartition(place.partition);
    const summary = summaryOf(path, place, found);
    if (at("summary").textContent !== summary) at("summary").textContent = summary;
    fill(at("found"), foundKey(path, place, found, fromAny));
  } catch (error) {
    // What is shown already stays until the node answers again.
    if (!signal.aborted && !before?.found) complain(error);
  }
  if (!signal.aborted && !fromAny && shown?.found) lookAfterChange(path, shown.found, signal);
}

/**
 * Shows the keys of a bucket, page by page.
 * @param {string} bucket
 * @param {string | null} cursor
 */
async function lookThrough(bucket, cursor) {
  const signal = beginSearch();
  shown = null;
  try {
    const page = await list(bucket, cursor, signal);
    if (signal.aborted) return;
    listed = { keys: cursor ? [...listed.keys, ...page.keys] : page.keys, next: page.next };
    const many = `${count(listed.keys.length, "key")}${page.next ? ", and there are more" : ""}`;
    at("summary").textContent = `${bucket} has ${many}.`;
    fill(at("found"), foundKeys(listed.keys, bucket, page.next));
  } catch (error) {
    if (signal.aborted) return;
    // What is listed already stays, with the button for more.
    if (cursor) notice(wordsOf(error));
    else complain(error);
  }
}

/** @param {MouseEvent} event */
function act(event) {
  const target = event.target instanceof Element ? event.target : null;
  const link = target?.closest("a[download]");
  if (link instanceof HTMLAnchorElement && hasToken()) {
    event.preventDefault();
    save(link).catch((error) => notice(wordsOf(error)));
  }
  const button = target?.closest("button");
  const { act: action, bucket, version } = button?.dataset ?? {};
  if (action === "more" && bucket) lookThrough(bucket, listed.next);
  if (!shown) return;
  if (action === "any") look(shown.path, true);
  if (action === "keep" && version) choose(version);
}

/**
 * Writes one sibling in place of all, once that is confirmed.
 * @param {string} name the version's
 */
async function choose(name) {
  const { path, found } = shown ?? {};
  const kept = found?.versions.find((version) => version.version === name);
  if (!path || !found || !kept) return;
  const others = count(found.versions.length - 1, "other version");
  at("kept").textContent = preview(kept);
  if (!(await isSure(`Keep this as the value of ${writePath(path)}, and drop ${others}, for all clients?`))) return;
  try {
    const trouble = await keep(path, found.versions, name);
    notice(trouble ?? "Kept.");
  } catch (error) {
    const isRefused = error instanceof Refusal && !error.maybeApplied;
    notice(isRefused ? wordsOf(error) : "The node does not answer. It may have been written all the same.");
  }
  await look(path);
}

/**
 * Asks, and gives the answer. Escape means no.
 * @param {string} question
 * @returns {Promise<boolean>}
 */
function isSure(question) {
  const dialog = /** @type {HTMLDialogElement} */ (at("sure"));
  at("question").textContent = question;
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true });
  });
}

/** Closes the question with the answer of the button that is pressed. */
export function answerOnClick() {
  const dialog = /** @type {HTMLDialogElement} */ (at("sure"));
  at("yes").addEventListener("click", () => dialog.close("yes"));
  at("no").addEventListener("click", () => dialog.close("no"));
}
