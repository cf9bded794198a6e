// Converts between bytes and text. Keys and values may be any bytes.

/** Control characters, except tabs and line ends. */
const CONTROL = /[^\P{Cc}\t\r\n]/u;
/** Invisible characters, which would make different keys look equal. Some scripts need the two joiners. */
const INVISIBLE = /[^\P{C}\t\r\n\u200c\u200d]/u;

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);

/** @param {Uint8Array} bytes */
const toLatin1 = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");

/** @param {string} text */
const fromLatin1 = (text) => new Uint8Array(text.length).map((_, index) => text.charCodeAt(index));

/** @param {string} character */
const percent = (character) => `%${character.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;

/**
 * `fetch` represents each byte of a header as one character.
 * @param {string} text
 */
export const toHeader = (text) => toLatin1(utf8(text));

/** @param {string} header */
export const fromHeader = (header) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(fromLatin1(header));

/**
 * Parses a typed or linked key. `%XX` is one byte, and all other characters stand for themselves.
 * @param {string} text
 */
export function parseKey(text) {
  return fromLatin1(
    toLatin1(utf8(text)).replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16))),
  );
}

/**
 * Encodes a key for a query string or a fragment.
 * @param {Uint8Array} key
 */
export const encodeKey = (key) => toLatin1(key).replace(/[^A-Za-z0-9/._~-]/g, percent);

/**
 * The readable form of a key. `parseKey` reverses it.
 * @param {Uint8Array} key
 */
export function keyText(key) {
  return asText(key, INVISIBLE)?.replace(/[%\t\r\n]|^ | $/g, percent) ?? toLatin1(key).replace(/[^!-~]|%/g, percent);
}

/**
 * Decodes UTF-8. Returns `null` for invalid bytes and forbidden characters.
 * @param {Uint8Array} bytes
 * @param {RegExp} [forbidden]
 * @param {boolean} [isCut] whether the last character may be incomplete
 */
export function asText(bytes, forbidden = CONTROL, isCut = false) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, { stream: isCut });
    return forbidden.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** @param {Uint8Array} bytes */
export function asHex(bytes) {
  return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/** @param {string} text base64 or base64url */
export function fromBase64(text) {
  const binary = atob(text.replace(/-/g, "+").replace(/_/g, "/"));
  return fromLatin1(binary);
}

/** @param {Uint8Array} bytes */
export function toBase64Url(bytes) {
  return btoa(toLatin1(bytes)).replace(/\+/g, "-").replace(/\//g, "_").replace(/=/g, "");
}
