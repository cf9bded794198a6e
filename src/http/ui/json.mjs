// Parses JSON without rounding its numbers, and writes it in the form that edits leave.

import { isJson, tokensOf } from "./text.mjs";

/** @typedef {string | Json[] | Map<string, Json>} Json A scalar is kept as its JSON text. */
/** @typedef {Map<string, Json>} Fields */

/** The node's limit for documents. */
const MAX_LEVELS = 32;

/**
 * Returns `null` unless the text is an object that an edit can change: not too deep, and without repeated fields.
 * @param {string | null | undefined} text
 * @returns {Fields | null}
 */
export function parseObject(text) {
  if (!text?.trimStart().startsWith("{") || !isJson(text)) return null;
  const tokens = tokensOf(text).filter((token) => token !== "," && token !== ":");
  let next = 0;
  let isEditable = true;

  /** @type {(level: number) => Json} */
  const value = (level) => {
    const token = tokens[next++];
    if (token !== "{" && token !== "[") return token[0] === '"' ? JSON.stringify(JSON.parse(token)) : token;
    isEditable &&= level <= MAX_LEVELS;
    /** @type {Json[] | Fields} */
    const parts = token === "[" ? [] : new Map();
    while (isEditable && !["}", "]"].includes(tokens[next])) {
      if (Array.isArray(parts)) parts.push(value(level + 1));
      else {
        const name = JSON.parse(tokens[next++]);
        isEditable = !parts.has(name);
        parts.set(name, value(level + 1));
      }
    }
    next += 1;
    return parts;
  };
  const object = /** @type {Fields} */ (value(1));
  return isEditable ? object : null;
}

/**
 * Writes sorted fields and no white space, so equal values have equal texts. A missing value is empty.
 * @param {Json | undefined} value
 * @returns {string}
 */
export function canonical(value = "") {
  if (typeof value === "string") return value;
  if (Array.isArray(value)) return `[${value.map(canonical)}]`;
  return `{${[...value.keys()].sort().map((name) => `${JSON.stringify(name)}:${canonical(value.get(name))}`)}}`;
}
