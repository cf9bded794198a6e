// Tells under Deno whether a write may have arrived. When a reused connection breaks, Deno's `fetch` resends the
// request and reports only the last failure. So "connection refused" proves nothing, unless the request can't be resent.

import { bytesOf, messageOf } from "./values/codec.js";
import type { FetchAnswer, FetchInit } from "./world.js";

/** The request has certainly not reached its node. */
export class Unsent extends Error {}

/** Deno's errors have no code. A URL has no spaces, so no key can imitate this text. */
const UNCONNECTED = /^error sending request for url \(\S+\): client error \(Connect\)/;

/** Sends a write at most once. Throws `Unsent` if there was no connection. */
export async function fetchInDeno(url: string, init: FetchInit): Promise<FetchAnswer> {
  if (init.method === "GET" || init.method === "HEAD") return fetch(url, init);
  const bytes = bytesOf(init.body ?? "") as Uint8Array<ArrayBuffer>;
  const headers = new Headers(init.headers);
  if (typeof init.body === "string" && !headers.has("Content-Type")) {
    headers.set("Content-Type", "text/plain;charset=UTF-8");
  }
  try {
    // Deno can't resend a stream.
    return await fetch(url, { ...init, headers, body: new Blob([bytes]).stream() });
  } catch (error) {
    throw UNCONNECTED.test(messageOf(error)) ? new Unsent(messageOf(error)) : error;
  }
}
