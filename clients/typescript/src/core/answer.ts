// Classifies responses.

import type { Failure } from "../errors.js";
import type { AnswerHeaders } from "../world.js";

/** A response with its whole body. */
export interface Answer {
  readonly status: number;
  readonly headers: AnswerHeaders;
  readonly body: Uint8Array<ArrayBuffer>;
  /** Why the body could not be unpacked. It is then still packed, or empty if `fetch` has read it. */
  readonly fault?: string;
}

/** A node's problem document. */
export interface Problem {
  readonly code?: string;
  readonly detail?: string;
  readonly field?: string;
  readonly index?: string;
  readonly maybe_applied?: boolean;
  readonly request_id?: string;
}

/** A response that calls for a retry. */
export interface Refusal {
  readonly kind: "refusal";
  /** Whether the write may have been applied despite the error. */
  readonly isInDoubt: boolean;
  /** The `Retry-After`, in milliseconds. */
  readonly retryAfterMs: number | undefined;
  /** Whether the client should pause the node for that long. */
  readonly isBusy: boolean;
  readonly text: string;
  readonly failure: Failure;
}

/** The effect of a response on its call. */
export type Verdict =
  | { readonly kind: "done" }
  | Refusal
  | {
      readonly kind: "not-unique";
      readonly text: string;
      readonly failure: Failure;
      readonly index: string;
    }
  | { readonly kind: "conflict" | "refused"; readonly text: string; readonly failure: Failure };

export const NOT_UNIQUE = "not-unique";
export const HAS_SIBLINGS = "has-siblings";
export const INDEX_BUILDING = "index-building";

const TRIED_AGAIN = new Set([408, 429, 500, 502, 503, 504, 507]);
const BUSY = new Set(["overloaded", "not-ready", "too-many-connections"]);
/** How much of a plain text a message repeats. */
const MOST_CHARACTERS = 200;
const MOST_BYTES = 1_000;

/** Whether the same request may succeed later, or at another node. */
export function isForNow(status: number): boolean {
  return TRIED_AGAIN.has(status);
}

/** Whether the request has succeeded. Siblings and a missing key count as success. */
export function isSuccess(answer: Answer): boolean {
  const { status } = answer;
  return (status >= 200 && status <= 300) || status === 304 || isMissing(answer);
}

/** Classifies a response. */
export function judge(answer: Answer): Verdict {
  return isSuccess(answer) ? { kind: "done" } : judgeError(answer);
}

/** Classifies a response that is not a success. */
export function judgeError(answer: Answer): Exclude<Verdict, { kind: "done" }> {
  const { status } = answer;
  const problem = problemOf(answer);
  // An error without a problem document may come from a proxy, after a node has applied the write.
  const isInDoubt = problem ? problem.maybe_applied === true : status >= 500;
  const failure: Failure = {
    status,
    code: problem?.code,
    requestId: problem?.request_id ?? answer.headers.get("Starling-Request-Id") ?? undefined,
    maybeApplied: isInDoubt,
  };
  const text = describe(answer, problem);
  if (status === 412) return { kind: "conflict", text, failure };
  if (problem?.code === NOT_UNIQUE) {
    return { kind: "not-unique", text, failure, index: problem.index ?? "" };
  }
  if (!isForNow(status)) return { kind: "refused", text, failure };
  return {
    kind: "refusal",
    isInDoubt,
    retryAfterMs: retryAfterMs(answer),
    isBusy: BUSY.has(problem?.code ?? ""),
    text,
    failure,
  };
}

/** Whether the key has no value. Any other 404 comes from a proxy or a wrong address. */
export function isMissing({ status, headers }: Answer): boolean {
  return status === 404 && headers.get("Starling-Error") === "not-found";
}

/** Whether stored data kept a write from being applied. Programs act on that, or write again. */
export function isAboutStoredData(answer: Answer): boolean {
  const code = answer.headers.get("Starling-Error");
  return answer.status === 412 || isMissing(answer) || code === NOT_UNIQUE || code === HAS_SIBLINGS;
}

/** The path of the `expect` or the bound that a 412 names. */
export function failedField(answer: Answer): string | undefined {
  return problemOf(answer)?.field;
}

/** Parses `Retry-After`, if it is a number of seconds. */
export function retryAfterMs({ headers }: Answer): number | undefined {
  const text = headers.get("Retry-After")?.trim() ?? "";
  return /^\d+$/.test(text) ? Number(text) * 1_000 : undefined;
}

function problemOf({ status, headers, body }: Answer): Problem | undefined {
  // Ignore a proxy's problem document, because a proxy does not know the outcome of a write.
  const code = headers.get("Starling-Error");
  if (code === null) return undefined;
  const isProblem = headers.get("Content-Type")?.startsWith("application/problem+json") === true;
  // The response to a HEAD has no body, and a proxy may have replaced the body.
  if (!isProblem || body.length === 0) return { code, maybe_applied: status >= 500 };
  try {
    const problem: unknown = JSON.parse(new TextDecoder().decode(body));
    return typeof problem === "object" && problem !== null ? problem : undefined;
  } catch {
    return undefined;
  }
}

function describe(answer: Answer, problem: Problem | undefined): string {
  const { status } = answer;
  if (problem) return `${status} ${problem.code ?? ""}: ${problem.detail ?? "no reason is given"}`;
  // A browser hides where a redirect leads to, and its status.
  if (status === 0 || (status >= 300 && status < 400)) {
    return `${status || "a redirect"}, which is not followed: name the address that it leads to`;
  }
  return describeForeign(answer);
}

/** Describes a response that does not come from Starling's API. */
export function describeForeign(answer: Answer): string {
  const said = plainText(answer);
  if (said === "") {
    return `${answer.status}, which is not from a node of Starling; is there a proxy, or another server?`;
  }
  return `${answer.status} "${said}", which is not from Starling's API; is the address right, or is there a proxy?`;
}

/** Returns a plain-text error as one line. A TLS-only node sends such an error to an http:// client. */
function plainText({ headers, body }: Answer): string {
  // Some servers leave the type out when they are sent plain HTTP.
  if (!/^text\/plain\b/i.test(headers.get("Content-Type") ?? "text/plain")) return "";
  const text = new TextDecoder().decode(body.subarray(0, MOST_BYTES));
  const line = text.replace(/[\s\p{Cc}\p{Cf}]+/gu, " ").trim();
  if (line.startsWith("<")) return "";
  const characters = [...line];
  if (characters.length <= MOST_CHARACTERS) return line;
  return `${characters.slice(0, MOST_CHARACTERS).join("")}…`;
}
