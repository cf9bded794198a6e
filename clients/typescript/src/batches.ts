// Operations on many keys in one request.

import { type Key, keyBytes, keyText } from "./keys.js";
import { toBase64Url } from "./values/base64.js";

const MOST_OPERATIONS = 1_000;
const MOST_BYTES = 16 * 1024 * 1024;
/** `{"operations":[` and `]}`. */
const FRAME_BYTES = 17;
const LONE_SURROGATE = /\p{Surrogate}/u;
const utf8 = new TextEncoder();

/** What is to be done with one key. */
export interface Operation {
  readonly key: string;
  /** As the request has it. */
  readonly json: string;
}

/** What a node says of one operation. */
export interface Result {
  readonly status: number;
  readonly code?: string;
  readonly detail?: string;
  readonly index?: string;
  readonly maybe_applied?: boolean;
  readonly retry_after?: number;
}

/** An operation in JSON. `fields` are those beside method, bucket and key, as JSON too. */
export function operation(
  method: "GET" | "PUT" | "POST" | "DELETE",
  bucket: string,
  key: Key,
  fields: readonly string[] = [],
): Operation {
  const bytes = keyBytes(key);
  const text = keyText(key);
  const name = LONE_SURROGATE.test(text)
    ? `"key64":"${toBase64Url(bytes)}"`
    : `"key":${JSON.stringify(text)}`;
  const all = [`"method":"${method}"`, `"bucket":"${bucket}"`, name, ...fields];
  return { key: text, json: `{${all.join(",")}}` };
}

/**
 * Divides operations into requests. A key that comes twice goes in two: the later write has to win, however often the
 * earlier one is repeated.
 */
export async function* inRequests(
  operations: AsyncIterable<Operation>,
): AsyncGenerator<readonly Operation[], void, undefined> {
  let chunk: Operation[] = [];
  let keys = new Set<string>();
  let bytes = FRAME_BYTES;
  for await (const next of operations) {
    const more = utf8.encode(next.json).length + 1;
    const isFull = chunk.length === MOST_OPERATIONS || bytes + more > MOST_BYTES;
    if (chunk.length > 0 && (isFull || keys.has(next.key))) {
      yield chunk;
      chunk = [];
      keys = new Set();
      bytes = FRAME_BYTES;
    }
    chunk.push(next);
    keys.add(next.key);
    bytes += more;
  }
  if (chunk.length > 0) yield chunk;
}

/** The body of a request. */
export function bodyOf(operations: readonly Operation[]): string {
  return `{"operations":[${operations.map(({ json }) => json).join(",")}]}`;
}
