// The value formats of buckets.

import { readJson, writeJson } from "./json.js";

/** A value as a request sends it. */
export type Encoded = string | Uint8Array<ArrayBuffer>;

/** Turns values into bytes, and back, without a change. */
export interface Codec<T> {
  readonly contentType: string;
  /** Throws a `TypeError` for a value that would come back changed. */
  encode(value: T): Encoded;
  /** Throws if the bytes are not in this format. */
  decode(bytes: Uint8Array): T;
  /** The field that holds a value in an operation of a batch, as JSON. */
  field(encoded: Encoded): string;
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

function decodeText(bytes: Uint8Array): string {
  try {
    return utf8.decode(bytes);
  } catch {
    throw new TypeError("it is not UTF-8; db.bytes reads any value");
  }
}

function decodeJson(bytes: Uint8Array): unknown {
  const text = decodeText(bytes);
  try {
    return readJson(text);
  } catch (error) {
    if (error instanceof TypeError) throw error;
    throw new TypeError(`it is not JSON (${messageOf(error)}); db.text and db.bytes read others`);
  }
}

/** Conversions between the values of a bucket and plain JSON data. Edits use neither. */
export interface JsonHooks<T> {
  /** Turns a value into plain JSON data. */
  readonly encode?: ((value: T) => unknown) | undefined;
  /** Turns parsed JSON into a value. If it throws, the read fails with `InvalidValue`. */
  readonly decode?: ((data: unknown) => T) | undefined;
}

/** A codec for JSON. */
export function json<T>({ encode, decode }: JsonHooks<T> = {}): Codec<T> {
  return {
    contentType: "application/json",
    encode: (value) => writeJson(encode ? encode(value) : value),
    decode: (bytes) => (decode ? decode(decodeJson(bytes)) : (decodeJson(bytes) as T)),
    field: (encoded) => `"json":${String(encoded)}`,
  };
}

/** A codec for texts. */
export const text: Codec<string> = {
  contentType: "text/plain; charset=utf-8",
  encode(value) {
    if (typeof value !== "string") {
      throw new TypeError(`a value of a text bucket is a string, not ${describe(value)}`);
    }
    if (!value.isWellFormed()) throw new TypeError("the text has half of a character in it");
    return value;
  },
  decode: decodeText,
  field: (encoded) => `"text":${JSON.stringify(encoded)}`,
};

/** A codec for bytes. */
export const bytes: Codec<Uint8Array> = {
  contentType: "application/octet-stream",
  encode(value) {
    if (!(value instanceof Uint8Array)) {
      throw new TypeError(`a value of a bytes bucket is a Uint8Array, not ${describe(value)}`);
    }
    // Copy the array, so that later changes don't affect the request.
    return new Uint8Array(value);
  },
  decode: (stored) => stored,
  field: (encoded) => `"value":"${(encoded as Uint8Array).toBase64()}"`,
};

/** The bytes of a value as it is stored. */
export function bytesOf(encoded: Encoded): Uint8Array {
  return typeof encoded === "string" ? new TextEncoder().encode(encoded) : encoded;
}

/** Whether two values are stored alike. */
export function isSame(one: Encoded, other: Encoded): boolean {
  if (typeof one === "string" || typeof other === "string") return one === other;
  return one.length === other.length && one.every((byte, index) => byte === other[index]);
}

function describe(value: unknown): string {
  return value === null ? "null" : typeof value;
}

/** The text of anything that was thrown. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
