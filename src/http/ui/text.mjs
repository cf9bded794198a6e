// Formats stored text for reading and editing. JSON is handled as tokens and never serialised again: that would
// round large numbers, reorder fields and rewrite escapes.

import { asText, utf8 } from "./bytes.mjs";

/** @typedef {{text: string, isJson: boolean, encode: (text: string) => Uint8Array}} Editable */

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Without a limit, the indented size of nested arrays is quadratic. */
const MAX_DEPTH = 32;
/** Indenting more tokens gives so many lines that the browser stalls. */
const MAX_TOKENS = 20_000;

/**
 * The parser's message, which names the position of the error. Empty for valid JSON.
 * @param {string} text
 */
export function jsonError(text) {
  try {
    JSON.parse(text);
    return "";
  } catch (error) {
    return String(error);
  }
}

/** @param {string} text */
export const isJson = (text) => !jsonError(text);

/** @param {string} json */
export const tokensOf = (json) => [...(json.match(TOKEN) ?? [])];

/** @param {string} text */
export const canIndent = (text) => isJson(text) && tokensOf(text).length <= MAX_TOKENS;

/**
 * Returns the tokens of valid JSON, with the white space that indents them.
 * @param {string} json
 */
export function indent(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, MAX_DEPTH))}`;
  return tokensOf(json).flatMap((token, index, all) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return ["}", "]"].includes(all[index + 1]) ? token : [token, newLine()];
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return ["{", "["].includes(all[index - 1]) ? token : [newLine(), token];
    }
    return token === "," ? [token, newLine()] : token === ":" ? ": " : token;
  });
}

/**
 * @param {string} json
 * @param {string} gap follows each comma and colon
 */
function oneLine(json, gap) {
  return tokensOf(json)
    .map((token) => (token === "," || token === ":" ? token + gap : token))
    .join("");
}

/**
 * Prepares a value for a text area. `encode` restores the byte order mark, the line ends and the layout of JSON.
 * Returns `null` if an untouched text would not give the same bytes again.
 * @param {Uint8Array} bytes
 * @returns {Editable | null}
 */
export function editable(bytes) {
  const stored = asText(bytes);
  if (stored === null) return null;
  const mark = stored.startsWith("\ufeff") ? "\ufeff" : "";
  // A text area turns every line end into LF.
  const lineEnd = /\r\n?/.exec(stored)?.[0] ?? "\n";
  const text = stored.slice(mark.length).replace(/\r\n?/g, "\n");
  const restore = (/** @type {string} */ edited) => mark + edited.replaceAll("\n", lineEnd);
  if (restore(text) !== stored) return null;

  const body = text.trimEnd();
  const wasJson = /^\s*[{[]/.test(text) && isJson(text);
  const gap = wasJson && canIndent(text) ? ["", " "].find((gap) => oneLine(body, gap) === body) : undefined;
  if (gap === undefined) return { text, isJson: wasJson, encode: (edited) => utf8(restore(edited)) };
  return {
    text: indent(body).join(""),
    isJson: true,
    encode: (edited) => utf8(restore(isJson(edited) ? oneLine(edited, gap) + text.slice(body.length) : edited)),
  };
}
