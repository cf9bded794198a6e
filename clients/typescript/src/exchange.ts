// One request to one node: an answer, or the reason why there is none.

import type { Answer } from "./core/answer.js";
import { Unsent } from "./deno.js";
import type { Direct, Outgoing } from "./direct.js";
import { invalidAs, readToLimit, TOO_LARGE } from "./packing.js";
import { Cancelled, type FetchAnswer, TimeUp, type World, within } from "./world.js";

/** The outcome of one attempt. */
export type Outcome = Answered | Silence;

/** A node has answered. */
export interface Answered {
  readonly kind: "answer";
  readonly answer: Answer;
}

/** No answer, or only a part of it. */
export interface Silence {
  readonly kind: "silence";
  readonly reason: string;
  /** Whether the request may have reached the node all the same. */
  readonly mayHaveArrived: boolean;
  /** Whether the client has rejected the node's certificate. Browsers don't tell. */
  readonly isUntrusted: boolean;
}

/** Sends a request, and reads the answer to its end. Throws `Cancelled`. */
export async function exchange(
  world: World,
  url: string,
  init: Outgoing,
  limit: { readonly ms: number; readonly signal?: AbortSignal | undefined },
): Promise<Outcome> {
  const send = world.direct?.() ?? throughFetch(world);
  let abort = () => {};
  const run = () =>
    send(url, init, (own) => {
      abort = own;
    });
  try {
    const answer = await within(world, limit.ms, limit.signal, run, () => abort());
    return { kind: "answer", answer };
  } catch (error) {
    if (error instanceof TimeUp) {
      const reason = `no answer within ${Math.round(limit.ms)} ms`;
      return { kind: "silence", reason, mayHaveArrived: true, isUntrusted: false };
    }
    if (limit.signal?.aborted) throw new Cancelled();
    const reason = reasonOf(error) + hint(world, url);
    const isUntrusted = causes(error).some(({ code }) => UNTRUSTED.test(code));
    return { kind: "silence", reason, mayHaveArrived: mayHaveArrived(error), isUntrusted };
  }
}

function throughFetch(world: World): Direct {
  return async (url, init, onAbort) => {
    const controller = new AbortController();
    onAbort(() => controller.abort());
    // Some frameworks cache responses by default.
    const response = await world.fetch(url, {
      ...init,
      signal: controller.signal,
      redirect: "manual",
      cache: "no-store",
    });
    return answerOf(response);
  };
}

/** Reads a response to its end. A damaged or large value is no failure of its node. */
async function answerOf(response: FetchAnswer): Promise<Answer> {
  const { status, headers } = response;
  const faulty = (fault: string) => ({ status, headers, body: new Uint8Array(), fault });
  try {
    const body =
      mayBeUnpacked(response) && response.body
        ? await readToLimit(response.body)
        : new Uint8Array(await response.arrayBuffer());
    return body ? { status, headers, body } : faulty(TOO_LARGE);
  } catch (error) {
    // Only Node.js tells a damaged value from a broken connection.
    if (!causes(error).some(({ code }) => NOT_UNPACKED.test(code))) throw error;
    return faulty(invalidAs(headers.get("Content-Encoding") ?? "", reasonOf(error)));
  }
}

/** Plain values may exceed the limit. Deno removes the encoding and the length of a value that it unpacks. */
function mayBeUnpacked({ status, headers }: FetchAnswer): boolean {
  const encoding = headers.get("Content-Encoding");
  if (encoding !== null) return encoding !== "identity";
  const isValue = (status === 200 || status === 206) && headers.get("ETag") !== null;
  return isValue && headers.get("Content-Length") === null;
}

/** The errors of zlib, Brotli and Zstandard. */
const NOT_UNPACKED = /^(Z_|ERR__ERROR_|ZSTD_error_)/;

/** Errors while connecting, after which the request was certainly not sent. */
const UNCONNECTED = /^(ECONNREFUSED|ENOTFOUND|EAI_|EHOST|ENET|EADDRNOTAVAIL|UND_ERR_CONNECT_)/;
const NO_HANDSHAKE = /CERT|^(ERR_TLS|ERR_SSL|SELF_SIGNED|UNABLE_TO)/;
/** The node's certificate is rejected. Codes with `ERR_SSL` are about the client's certificate. */
const UNTRUSTED = /^(?!ERR_SSL).*CERT|^UNABLE_TO_VERIFY/;

/** Node.js and Deno report the cause of a failure. Browsers don't, so there the request may always have arrived. */
function mayHaveArrived(error: unknown): boolean {
  return !(error instanceof Unsent || causes(error).some(isWhileConnecting));
}

/** An open connection can also lose its route, or receive a damaged TLS record. */
function isWhileConnecting({ code, syscall }: Cause): boolean {
  if (syscall === "read" || syscall === "write" || code.includes("BAD_RECORD_MAC")) return false;
  return UNCONNECTED.test(code) || NO_HANDSHAKE.test(code);
}

function reasonOf(error: unknown): string {
  const last = causes(error)
    .filter(({ message, code }) => message || code)
    .at(-1);
  return last?.message || last?.code || String(error);
}

/** Browsers report only a generic failure, even if CORS has blocked the response. */
function hint({ browser }: World, url: string): string {
  const origin = browser?.origin;
  if (origin === undefined || new URL(url).origin === origin) return "";
  return ` (is the node up, and does its setting cors.origins name ${origin}?)`;
}

interface Cause {
  readonly message: string;
  readonly code: string;
  readonly syscall: unknown;
}

function causes(error: unknown): Cause[] {
  const found = [];
  for (let at = error; typeof at === "object" && at !== null; at = (at as Error).cause) {
    const { message, code, syscall } = at as Partial<Record<keyof Cause, unknown>>;
    found.push({
      message: String(message ?? ""),
      code: typeof code === "string" ? code : "",
      syscall,
    });
  }
  return found;
}
