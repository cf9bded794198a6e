// Shows a stored value as text, bytes or pixels. The browser never gets it as a document, so it can't run.

import { asHex, asText } from "./bytes.mjs";
import { make } from "./dom.mjs";
import { MAX_TEXT_BYTES, isPicture } from "./read.mjs";
import { canIndent, indent } from "./text.mjs";
import { size } from "./words.mjs";

/** @typedef {import("./read.mjs").Version} Version */

const PREVIEW_BYTES = 2000;
const HEX_BYTES = 256;
const MAX_LINES = 10_000;
const MAX_COLOURED_TOKENS = 4000;
const MAX_PICTURE_PIXELS = 1600;

/**
 * Whether a browser can lay out the whole value as text without stalling.
 * @param {Version} version
 */
export function fitsPage({ data, isWhole }) {
  return isWhole && data.length <= MAX_TEXT_BYTES && data.filter((byte) => byte === 0x0a).length <= MAX_LINES;
}

/**
 * The beginning of a value, as text if possible.
 * @param {Version} version
 */
export function preview({ deleted, data, bytes, content_type: type }) {
  if (deleted || bytes === 0) return deleted ? "(deleted)" : "(empty)";
  const text = asText(data.subarray(0, PREVIEW_BYTES), undefined, data.length > PREVIEW_BYTES);
  if (text === null && isPicture(type)) return `(a picture of ${size(bytes)})`;
  const isCut = Math.max(bytes, data.length) > (text === null ? HEX_BYTES : PREVIEW_BYTES);
  return `${text ?? asHex(data.subarray(0, HEX_BYTES))}${isCut ? " …" : ""}`;
}

/**
 * @param {Version} version
 * @returns {Promise<Element>}
 */
export async function valueView(version) {
  const { data, isWhole, content_type: type } = version;
  const canvas = isWhole && isPicture(type) && (await picture(version).catch(() => null));
  if (canvas) return canvas;
  const text = fitsPage(version) && asText(data)?.replace(/^\ufeff/, "");
  return make("pre", { class: "value" }, !text ? preview(version) : canIndent(text) ? coloured(indent(text)) : text);
}

/** @param {string[]} tokens */
function coloured(tokens) {
  if (tokens.length > MAX_COLOURED_TOKENS) return tokens.join("");
  return tokens.map((token, index) => {
    const kind = tokens[index + 1] === ": " ? "field" : token[0] === '"' ? "string" : /^[\w-]/.test(token) && "scalar";
    return kind ? make("span", { class: kind }, token) : token;
  });
}

/**
 * Draws on a canvas. An `img` would need a blob URL, which a user could open in a tab with this page's origin.
 * @param {Version} version
 */
async function picture({ data, version }) {
  const bitmap = await createImageBitmap(new Blob([data.slice()]));
  const scale = Math.min(1, MAX_PICTURE_PIXELS / Math.max(bitmap.width, bitmap.height));
  const [width, height] = [bitmap.width, bitmap.height].map((side) => Math.ceil(side * scale));
  const label = `Picture of ${bitmap.width} by ${bitmap.height} pixels`;
  const canvas = make("canvas", { width, height, role: "img", "aria-label": label, "data-key": version });
  /** @type {HTMLCanvasElement} */ (canvas).getContext("2d")?.drawImage(bitmap, 0, 0, width, height);
  bitmap.close();
  return canvas;
}

/**
 * Saves a file. The blob has a type that no browser displays.
 * @param {BlobPart} data
 * @param {string} name
 */
export function saveFile(data, name) {
  const href = URL.createObjectURL(new Blob([data], { type: "application/octet-stream" }));
  /** @type {HTMLElement} */ (make("a", { href, download: name })).click();
  URL.revokeObjectURL(href);
}
