// The content type and the metadata that are stored with a value.

import type { AnswerHeaders } from "./world.js";

/** The content type and the metadata of a value. */
export interface Attributes {
  /** The content type. A write without one stores that of the bucket's format. */
  readonly contentType?: string | undefined;
  /** Texts that are stored with the value. Their names are stored in lower case. */
  readonly meta?: Readonly<Record<string, string>> | undefined;
}

/** The attributes that a write stores. */
export interface StoredAttributes extends Attributes {
  readonly contentType: string;
  readonly meta: Readonly<Record<string, string>>;
}

const META_PREFIX = "starling-meta-";
const NAME = /^[\w!#$%&'*+.^`|~-]+$/;
/** A header would not return such a text unchanged. */
const UNFIT = /[^\t -~\u0080-\u{10ffff}]|\p{Surrogate}|^[ \t]|[ \t]$/u;

/** Completes the attributes of a write. Throws a `TypeError` for wrong ones. */
export function toStore({ contentType, meta }: Attributes, usualType: string): StoredAttributes {
  const pairs = Object.entries(meta ?? {}).map(([name, text]) => {
    if (NAME.test(name)) return [name.toLowerCase(), checked(name, text)];
    throw new TypeError(`"${name}" can't be the name of metadata: use letters, digits and -`);
  });
  return {
    contentType: checked("contentType", contentType ?? "") || usualType,
    meta: Object.fromEntries(pairs),
  };
}

function checked(name: string, text: unknown): string {
  if (typeof text !== "string") throw new TypeError(`${name} is a string, not ${typeof text}`);
  if (!UNFIT.test(text)) return text;
  throw new TypeError(`${name} has a control character, or a space at its start or end`);
}

/** The headers of a PUT. */
export function headersOf({ contentType, meta }: StoredAttributes): Record<string, string> {
  const named = Object.entries(meta).map(([name, text]) => [META_PREFIX + name, toHeader(text)]);
  return { "Content-Type": toHeader(contentType), ...Object.fromEntries(named) };
}

/** Reads the headers of the response to a GET. */
export function attributesIn(headers: AnswerHeaders): Attributes {
  const meta: [string, string][] = [];
  headers.forEach((text, header) => {
    const name = header.toLowerCase();
    if (name.startsWith(META_PREFIX)) meta.push([name.slice(META_PREFIX.length), fromHeader(text)]);
  });
  const contentType = fromHeader(headers.get("Content-Type") ?? "") || undefined;
  return { contentType, meta: Object.fromEntries(meta) };
}

const ASCII = /^[\t -~]*$/;
const utf8 = new TextDecoder("utf-8", { ignoreBOM: true });

/** Nodes store UTF-8, and `fetch` has one character for each byte of a header. */
function toHeader(text: string): string {
  if (ASCII.test(text)) return text;
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}

function fromHeader(text: string): string {
  if (ASCII.test(text)) return text;
  return utf8.decode(Uint8Array.from(text, (character) => character.charCodeAt(0)));
}
