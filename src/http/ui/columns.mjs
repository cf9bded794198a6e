// Shows the fields of listed JSON objects as columns.

import { make } from "./dom.mjs";
import { parseObject } from "./json.mjs";

/** @typedef {import("./json.mjs").Json} Json */
/** @typedef {Map<string, {text: string, isText: boolean}>} Cells the fields of one object, ready to be shown */

const MAX_COLUMNS = 8;
/** Rarer fields get no column. Their names are often data, such as the products of a cart. */
const MIN_SHARE = 0.2;
const CELL_CHARACTERS = 200;
/** A longer text may wrap. */
const SHORT_CHARACTERS = 24;
const NEEDS_QUOTES = /^(\s*|-?\d+(\.\d+)?|true|false|null|\[]|{})$/;
/** Documents have sorted fields, which would put the most telling one last. */
const TITLE = /^(title|name|subject)$/i;

/**
 * Returns `null` unless the text is an object with fields.
 * @param {string | undefined} text
 * @returns {Cells | null}
 */
export function cellsOf(text) {
  const fields = parseObject(text);
  if (!fields?.size) return null;
  return new Map(
    [...fields].map(([name, value]) => [
      name,
      { text: cut(plain(value)), isText: typeof value !== "string" || value[0] === '"' },
    ]),
  );
}

/** @param {string} text */
const cut = (text) => (text.length > CELL_CHARACTERS ? `${text.slice(0, CELL_CHARACTERS)}…` : text);

/**
 * Leaves out the outer brackets, and the quotes of strings that can't be mistaken for other values.
 * @param {Json} value
 * @returns {string}
 */
function plain(value, isInner = false) {
  if (typeof value === "string") {
    const text = value[0] === '"' ? JSON.parse(value) : "";
    return NEEDS_QUOTES.test(text) ? value : text;
  }
  const [open, close] = Array.isArray(value) ? "[]" : "{}";
  const parts = [...value.entries()].map(([name, part]) => (open === "{" ? `${name}: ` : "") + plain(part, true));
  return isInner || parts.length === 0 ? open + parts.join(", ") + close : parts.join(", ");
}

export class FieldColumns {
  /**
   * @param {Cells[]} objects
   * @param {string[]} wanted fields that get a column before all others
   */
  constructor(objects, wanted) {
    /** @type {Map<string, number>} */
    const counts = new Map();
    for (const name of objects.flatMap((cells) => [...cells.keys()])) counts.set(name, (counts.get(name) ?? 0) + 1);
    const countOf = (/** @type {string} */ name) => counts.get(name) ?? 0;
    const rank = (/** @type {string} */ name) => (TITLE.test(name) ? 2 : Number(wanted.includes(name)));
    this.names = [...counts.keys()]
      .filter((name) => countOf(name) >= MIN_SHARE * objects.length)
      .sort((a, b) => rank(b) - rank(a) || countOf(b) - countOf(a))
      .slice(0, MAX_COLUMNS);
    this.hasOthers = this.names.length > 0 && counts.size > this.names.length;
    this.headers = [...this.names.map(cut), ...(this.hasOthers ? ["Other fields"] : [])].map((name) =>
      make("th", { role: "columnheader", scope: "col", class: "field" }, make("div", { title: name }, name)),
    );
  }

  /**
   * Returns `null` if the object has none of the columns.
   * @param {Cells} cells
   */
  row(cells) {
    if (!this.names.some((name) => cells.has(name))) return null;
    const others = [...cells].filter(([name]) => !this.names.includes(name));
    const text = cut(others.map(([name, { text }]) => `${name}: ${text}`).join(", "));
    const row = this.names.map((name) => cell(cut(name), cells.get(name)));
    return this.hasOthers ? [...row, cell(null, { text, isText: true })] : row;
  }
}

/** @param {string | null} name */
function cell(name, { text, isText } = { text: "", isText: true }) {
  const isLong = text.length > SHORT_CHARACTERS;
  const attributes = { class: isLong ? "long" : !isText && "scalar", title: isLong && text, "data-name": name };
  return make("td", { role: "cell", class: "field" }, text ? make("div", attributes, text) : null);
}
