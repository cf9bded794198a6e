// Small elements that several views use.

import { keyText } from "./bytes.mjs";
import { at, make, notice } from "./dom.mjs";
import { bucketLink } from "./route.mjs";

/** @typedef {import("./dom.mjs").Child} Child */
/** @typedef {import("./dom.mjs").Attributes} Attributes */

export const VERBATIM = { autocomplete: "off", autocapitalize: "off", autocorrect: "off", spellcheck: "false" };

/**
 * @param {string} text
 * @param {(event: Event) => unknown} onclick
 * @param {Attributes} [attributes]
 */
export function button(text, onclick, attributes = {}) {
  return make("button", { type: "button", onclick, ...attributes }, text);
}

/** @param {string | null | undefined | false} text */
export function small(text) {
  return text ? make("small", {}, text) : null;
}

/**
 * Makes a table, unless there are no rows. The roles are explicit, because the layout for phones would remove them.
 * A `th` among the columns and a `td` among the cells are used as they are. Other cells take the labels in their order.
 * @param {string} label
 * @param {(string | Element)[]} columns
 * @param {{key: string, cells: (Child | Child[])[]}[]} rows
 */
export function table(label, columns, rows) {
  if (rows.length === 0) return null;
  const headers = columns.map((name) =>
    name instanceof Element ? name : make("th", { role: "columnheader", scope: "col", "data-label": name }, name),
  );
  const body = rows.map(({ key, cells: [first, ...rest] }) => {
    const labels = columns.filter((name) => typeof name === "string").slice(1);
    return make(
      "tr",
      { role: "row", "data-key": key },
      make("th", { role: "rowheader", scope: "row" }, first),
      rest.map((cell) =>
        cell instanceof HTMLTableCellElement ? cell : make("td", { role: "cell", "data-label": labels.shift() }, cell),
      ),
    );
  });
  return make(
    "table",
    { role: "table", class: "data", "aria-label": label },
    make("thead", { role: "rowgroup" }, make("tr", { role: "row" }, headers)),
    make("tbody", { role: "rowgroup" }, body),
  );
}

/**
 * The heading of a view. It gets the focus when the view opens.
 * @param {...(Child | Child[])} parts
 */
export function heading(...parts) {
  return make("h2", { id: "view-title", tabindex: -1 }, make("a", { href: "#" }, "Buckets"), " › ", ...parts);
}

/**
 * A heading in which the bucket and each prefix of the key link to their lists.
 * @param {import("./route.mjs").Path} path
 */
export function keyHeading({ bucket, key }) {
  const parts = keyText(key).split(/(?<=\/)/);
  const links = parts
    .slice(0, -1)
    .map((part, index) =>
      make("a", { href: bucketLink(bucket, { prefix: parts.slice(0, index + 1).join("") }) }, part),
    );
  return heading(make("a", { href: bucketLink(bucket) }, bucket), " › ", links, parts.at(-1));
}

/**
 * A shell command with a button that copies it.
 * @param {string} text
 */
export function command(text) {
  const copy = async (/** @type {Event} */ { target }) => {
    const code = /** @type {Element} */ (target).previousElementSibling;
    if (code) getSelection()?.selectAllChildren(code);
    try {
      await navigator.clipboard.writeText(text);
      notice("Copied.");
    } catch {
      // The clipboard API needs TLS.
      notice(document.execCommand("copy") ? "Copied." : "The command is selected. Copy it with your keyboard.");
    }
  };
  return make(
    "span",
    { class: "command" },
    make("code", {}, text),
    button("Copy", copy, { "aria-label": `Copy: ${text}` }),
  );
}

/**
 * Asks for a confirmation. Escape means no.
 * @param {string} question
 * @param {string} action the label of the button that confirms
 * @param {string} [quote]
 * @returns {Promise<boolean>}
 */
export function isConfirmed(question, action, quote = "") {
  const dialog = /** @type {HTMLDialogElement} */ (at("confirm"));
  at("question").textContent = question;
  at("quote").textContent = quote;
  at("yes").textContent = action;
  dialog.showModal();
  return new Promise((resolve) => {
    const close = (/** @type {boolean} */ isYes) => {
      dialog.close();
      resolve(isYes);
    };
    at("yes").onclick = () => close(true);
    at("no").onclick = dialog.oncancel = () => close(false);
  });
}
