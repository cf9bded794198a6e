// The view of one bucket, with tabs for its keys, each of its indexes, its changes, and a new key.

import { bucketKind, propertyTags } from "./buckets.mjs";
import { parseKey } from "./bytes.mjs";
import { catalog, may } from "./catalog.mjs";
import { make } from "./dom.mjs";
import { listView, prefixQuery } from "./listing.mjs";
import { liveView } from "./live.mjs";
import { bucketLink, go, keyLink } from "./route.mjs";
import { isJson } from "./text.mjs";
import { VERBATIM, heading } from "./widgets.mjs";

/** @typedef {{bucket: string, options: URLSearchParams, signal: AbortSignal}} Tab */

/** @param {Tab} tab */
export function bucketView(tab) {
  const { bucket, options } = tab;
  const properties = catalog.buckets.get(bucket) ?? {};
  const index = options.get("index");
  const isLive = !index && options.get("view") === "live";
  const isNew = !index && options.get("view") === "new";
  const prefix = (!index && options.get("prefix")) || catalog.grant?.prefix?.replaceAll("%", "%25") || "";
  /** @type {(text: string, target: Record<string, string>, isCurrent: boolean) => Element} */
  const link = (text, target, isCurrent) =>
    make("a", { href: bucketLink(bucket, target), "aria-current": isCurrent && "page" }, text);
  return make(
    "section",
    {},
    heading(bucket),
    make("p", {}, make("span", { class: "tag" }, bucketKind(properties)), propertyTags(bucket)),
    make(
      "nav",
      { class: "tabs", "aria-label": "Views of the bucket" },
      link("Keys", { prefix }, !index && !isLive && !isNew),
      Object.keys(properties.indexes ?? {}).map((name) => link(`Index ${name}`, { index: name }, name === index)),
      link("Live changes", { view: "live", prefix }, isLive),
      may("write", bucket) && link("New key", { view: "new", prefix }, isNew),
    ),
    index ? queryTab(tab, index) : isLive ? liveTab(tab, prefix) : isNew ? newTab(tab, prefix) : keysTab(tab, prefix),
  );
}

/**
 * @param {Tab} tab
 * @param {string} prefix
 */
function keysTab({ bucket, options, signal }, prefix) {
  const { exact, group_by: separator } = catalog.buckets.get(bucket) ?? {};
  const isSorted = Boolean(exact || (separator && prefix.includes(separator)));
  const url = `v1/keys/${bucket}?${prefixQuery(prefix)}&reverse=${isSorted && options.has("reverse")}`;
  const fields = [field("Key begins with", "prefix", prefix), isSorted && reverseBox(options)];
  return [form(bucket, {}, "List", fields), ...listView(bucket, url, signal)];
}

/**
 * @param {Tab} tab
 * @param {string} prefix
 */
function liveTab({ bucket, signal }, prefix) {
  const fields = [field("Key begins with", "prefix", prefix)];
  return [form(bucket, { view: "live" }, "Follow", fields), ...liveView(bucket, prefix, signal)];
}

/**
 * Asks for the name of a new key. The view of that key then takes the value.
 * @param {Tab} tab
 * @param {string} prefix
 */
function newTab({ bucket }, prefix) {
  const input = /** @type {HTMLInputElement} */ (
    make("input", { id: "name", value: prefix, required: true, ...VERBATIM })
  );
  const label = make("label", {}, "Name of the key", input);
  const element = make("form", { class: "filter" }, label, make("button", {}, "Continue"));
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    go(`${keyLink({ bucket, key: parseKey(input.value) })}?new`);
  });
  return [element];
}

/**
 * @param {Tab} tab
 * @param {string} index
 */
function queryTab({ bucket, options, signal }, index) {
  const pointers = catalog.buckets.get(bucket)?.indexes?.[index]?.fields ?? [];
  const values = pointers.map((_, position) => options.get(`equal${position}`) ?? "");
  const equal = values.filter(Boolean);
  const query = new URLSearchParams({ equal: `[${equal.map(scalar)}]`, reverse: String(options.has("reverse")) });
  const fields = pointers.map((pointer, position) => field(`${pointer} equals`, `equal${position}`, values[position]));
  for (const [name, label] of Object.entries({ prefix: "Begins with", start: "From", end: "Before" })) {
    const text = options.get(name) ?? "";
    fields.push(field(label, name, text));
    if (text) query.set(name, name === "prefix" ? text : scalar(text));
  }
  const help =
    'Begins with, From and Before apply to the first field that you leave empty. 42 is a number, "42" a string.';
  const results = values.slice(0, equal.length).includes("")
    ? [
        make(
          "p",
          { class: "problem", role: "alert" },
          `Fill in ${pointers[values.indexOf("")]} too: an index is searched from its first field on.`,
        ),
      ]
    : listView(bucket, `v1/index/${bucket}/${encodeURIComponent(index)}?${query}`, signal, pointers.map(topField));
  return [
    form(bucket, { index }, "Query", [...fields, reverseBox(options)]),
    make("p", { class: "help" }, help),
    ...results,
  ];
}

/** @param {string} pointer */
const topField = (pointer) => (pointer.split("/")[1] ?? "").replaceAll("~1", "/").replaceAll("~0", "~");

/**
 * Turns input into JSON, as `starling find` does. Numbers keep their digits.
 * @param {string} text
 */
const scalar = (text) => (isJson(text) && !/^\s*[{[]/.test(text) ? text : JSON.stringify(text));

/**
 * A form that puts its fields into the URL.
 * @param {string} bucket
 * @param {Record<string, string>} fixed the options that select the tab
 * @param {string} action
 * @param {import("./dom.mjs").Child[]} fields
 */
function form(bucket, fixed, action, fields) {
  const element = make("form", { class: "filter" }, fields, make("button", { id: "apply" }, action));
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    const typed = [...new FormData(/** @type {HTMLFormElement} */ (element))].map((pair) => pair.map(String));
    go(bucketLink(bucket, [...Object.entries(fixed), ...typed]));
  });
  return element;
}

/**
 * @param {string} label
 * @param {string} name
 * @param {string} value
 */
function field(label, name, value) {
  return make("label", {}, label, make("input", { id: name, name, value, ...VERBATIM }));
}

/** @param {URLSearchParams} options */
function reverseBox(options) {
  const box = make("input", { type: "checkbox", id: "reverse", name: "reverse", checked: options.has("reverse") });
  return make("label", { class: "check" }, box, "Descending");
}
