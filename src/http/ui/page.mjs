// The entry point: polls the state of the cluster, and opens the view that the URL names.

import { Refusal, ask } from "./api.mjs";
import { bucketView } from "./browse.mjs";
import { filterOnInput, showBuckets } from "./buckets.mjs";
import { catalog, loadCatalog } from "./catalog.mjs";
import { at, notice } from "./dom.mjs";
import { KeyView } from "./key.mjs";
import { showOverview } from "./overview.mjs";
import { noteRequests } from "./requests.mjs";
import { chooseOnInput } from "./ring.mjs";
import { currentRoute } from "./route.mjs";
import { searchOnSubmit, searchView } from "./search.mjs";
import { loadTasks } from "./tasks.mjs";
import { askForToken, showOpen, takeTokenOnInput } from "./token.mjs";
import { ISOLATED, notKnown, showVerdict } from "./verdict.mjs";
import { clock } from "./words.mjs";

/** @typedef {import("./api.mjs").Cluster} Cluster */

const EVERY_MS = 2000;
/** A hidden tab still polls, because its title reports trouble. */
const HIDDEN_EVERY_MS = 15_000;
const SILENT_EVERY_MS = 1000;
/** A shorter silence is not reported. */
const SILENCE_MS = 3000;
/** A return to the overview counts the keys again if the last count is older. */
const RECOUNT_MS = 5000;

/** @type {Cluster | null} */
let cluster = null;
let respondedAt = 0;
let silentSince = 0;
let timer = 0;
/** @type {AbortController | null} Ends the open view. It is `null` until the node accepts the token. */
let view = null;

async function poll() {
  const askedAt = Date.now();
  try {
    showCluster(await ask("v1/cluster"));
    silentSince = 0;
  } catch (error) {
    if (error instanceof Refusal && [401, 403].includes(error.status)) {
      // Polling resumes when the user enters a token.
      view?.abort();
      view = null;
      return showVerdict(askForToken(error), null);
    }
    silentSince ||= askedAt;
    if (cluster === null || Date.now() - silentSince > SILENCE_MS) {
      document.body.classList.add("old");
      showVerdict(notKnown(error, cluster, respondedAt), cluster);
    }
  }
  clearTimeout(timer);
  timer = setTimeout(poll, document.hidden ? HIDDEN_EVERY_MS : silentSince ? SILENT_EVERY_MS : EVERY_MS);
}

/** @param {Cluster} latest */
function showCluster(latest) {
  const { cluster_id: id, this_node: node, nodes, epoch, layout_version: layout, verdict } = latest;
  const states = (/** @type {Cluster} */ of) => `${of.layout_version} ${of.nodes.map(({ state }) => state)}`;
  if (cluster && states(cluster) !== states(latest)) dispatchEvent(new Event("nodeschange"));
  cluster = latest;
  respondedAt = Date.now();
  showOpen();
  document.body.classList.remove("old");
  document.body.classList.toggle("isolated", !verdict);
  showVerdict(verdict ?? ISOLATED, latest);
  at("who").textContent = `cluster ${id.slice(0, 8)}, as ${node} sees it at ${clock(respondedAt)}`;
  const software = nodes.find((other) => other.id === node)?.software ?? "";
  at("foot").textContent = `Starling ${software}, epoch ${epoch}, layout ${layout}, cluster ${id}.`;
  noteRequests(latest, respondedAt);
  if (!view) openView();
  else if (!at("overview").hidden) showOverview(latest);
}

async function openView() {
  const isFirst = !view;
  view?.abort();
  view = new AbortController();
  const { signal } = view;
  // The token may be new, and only the list reports its rights.
  if (isFirst) catalog.listedAt = 0;
  // After a failure, the view works with the last known properties, and reports its own errors.
  await loadCatalog(currentRoute().path?.bucket).catch(() => {});
  if (signal.aborted) return;
  // Questions and notices belong to the previous view.
  at("no").click();
  notice("");
  const focusedId = at("view").contains(document.activeElement) ? document.activeElement?.id : "";
  const content = viewOfRoute(signal);
  at("view").replaceChildren(...(content ? [content] : []));
  at("overview").hidden = content !== null;
  document.body.classList.toggle("browsing", content !== null);
  if (!content && cluster) {
    showBuckets(RECOUNT_MS);
    showOverview(cluster);
  }
  if (isFirst) return;
  const target = (focusedId && document.getElementById(focusedId)) || at(content ? "view-title" : "buckets-title");
  target.focus();
  if (target instanceof HTMLInputElement && target.type === "text") target.selectionStart = target.value.length;
}

/**
 * Returns `null` for the overview.
 * @param {AbortSignal} signal
 */
function viewOfRoute(signal) {
  const { path, options } = currentRoute();
  if (path?.key.length) return new KeyView(path, signal, options.has("new")).element;
  if (path) return bucketView({ bucket: path.bucket, options, signal });
  const text = options.get("find");
  return text ? searchView(text, signal) : null;
}

chooseOnInput();
filterOnInput();
searchOnSubmit();
takeTokenOnInput(poll);
at("tasks-node").addEventListener("change", loadTasks);
addEventListener("hashchange", () => view && openView());
document.addEventListener("visibilitychange", () => document.hidden || poll());
poll();
