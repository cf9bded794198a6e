// Requests to the rest of the API, to whichever node answers.

import { InvalidValue } from "./errors.js";
import type { CallOptions } from "./options.js";
import { begin, type Origin } from "./scope.js";
import { writeJson } from "./values/json.js";

/** The optional parts of a request. */
export interface RequestOptions extends Omit<CallOptions, "consistency"> {
  /** The body, as JSON. */
  readonly json?: unknown;
  /** The body, as it is. */
  readonly body?: string | Uint8Array<ArrayBuffer> | undefined;
  readonly headers?: Readonly<Record<string, string>> | undefined;
}

const READING = new Set(["GET", "HEAD"]);
const KEYS = /^\/v1\/kv(64)?\//;
/** Other paths refuse the parameter. */
const TAKES_TIMEOUT = /^\/v1\/(kv(64)?\/|keys\/|batch(\?|$))/;

/** Rejects other forms of headers, which would be sent as none, and so without their conditions. */
function checkedHeaders(
  headers: Readonly<Record<string, string>>,
): Readonly<Record<string, string>> {
  if (Symbol.iterator in headers || Object.values(headers).some((it) => it === undefined)) {
    throw new TypeError('headers is an object of texts, such as { "If-None-Match": "*" }');
  }
  return headers;
}

/** Adds each default header that is not set yet, ignoring case. */
function withDefaults(
  named: Readonly<Record<string, string>>,
  defaults: Readonly<Record<string, string>>,
): Record<string, string> {
  const known = new Set(Object.keys(named).map((name) => name.toLowerCase()));
  const missing = Object.entries(defaults).filter(([name]) => !known.has(name.toLowerCase()));
  return { ...Object.fromEntries(missing), ...named };
}

/** Sends any request, and returns a `fetch` response. */
export async function request(
  origin: Origin,
  method: string,
  path: string,
  options: RequestOptions,
): Promise<Response> {
  if (!path.startsWith("/")) {
    throw new TypeError(
      `a path begins with a slash, such as /v1/cluster, not ${JSON.stringify(path)}`,
    );
  }
  const verb = method.toUpperCase();
  const isRead = READING.has(verb);
  const isJson = options.json !== undefined;
  const body = isJson ? writeJson(options.json) : options.body;
  if (isRead && body !== undefined) throw new TypeError(`${verb} has no body`);
  const task = begin(origin, "request", `${verb} ${path}`, options);
  const id = origin.transport.world.id();
  const answer = await origin.transport.send(
    {
      method: verb,
      path,
      parameters: TAKES_TIMEOUT.test(path) && !path.includes("timeout=") ? { timeout: true } : {},
      headers: withDefaults(checkedHeaders(options.headers ?? {}), {
        ...(isJson ? { "Content-Type": "application/json" } : {}),
        ...(KEYS.test(path) && !isRead ? { "Idempotency-Key": id } : {}),
      }),
      body,
      ...(isRead ? {} : { id }),
      // A repeated POST may be done twice, except an edit, which has an `Idempotency-Key`.
      isOnce: verb === "POST" && !KEYS.test(path),
    },
    task,
  );
  if (answer.fault)
    throw new InvalidValue(`${path} can't be read: ${answer.fault}`, path, answer.body);
  const headers = new Headers();
  answer.headers.forEach((value, name) => {
    headers.append(name, value);
  });
  // `Response` rejects even an empty body for a status such as 204.
  const hasBody = answer.body.length > 0;
  return new Response(hasBody ? answer.body : null, { status: answer.status, headers });
}
