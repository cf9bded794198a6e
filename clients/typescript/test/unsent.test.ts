// A write counts as unsent only if it can't have arrived. The messages are those of Deno 2.8.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Client, type Fetch } from "starling-client";

const DOWN = "http://127.0.0.1:1";
const REFUSED = `error sending request for url (${DOWN}/v1/kv/b/k): client error (Connect): tcp connect error: Connection refused (os error 111)`;
const CUT = `error sending request from 127.0.0.1:3 for ${DOWN}/v1/kv/b/k (127.0.0.1:1): client error (SendRequest): connection closed before message completed`;

/** The first node fails with the error, and the second has the key already. */
function failing(error: Error): Fetch {
  return async (url, { method }) => {
    if (url.startsWith(DOWN)) throw error;
    if (method === "GET") return Response.json({ exact: false });
    return new Response(null, {
      status: 412,
      headers: { "Starling-Error": "precondition-failed" },
    });
  };
}

function create(options: { readonly fetch?: Fetch } = {}): Promise<unknown> {
  const db = new Client([DOWN, "http://127.0.0.1:2"], { ...options, log: {}, timeout: "2m" });
  return db.text("b").create("k", "new");
}

function pretendDeno(context: TestContext): void {
  Reflect.set(globalThis, "Deno", {});
  context.after(() => Reflect.deleteProperty(globalThis, "Deno"));
}

test("under Deno, a write is a stream, and a refused connection leaves no doubt", async (context) => {
  pretendDeno(context);
  const { mock } = context.mock.method(globalThis, "fetch", failing(new TypeError(REFUSED)));
  await assert.rejects(create(), { name: "Conflict" });
  const init = mock.calls[0]?.arguments[1];
  assert.ok(init?.body instanceof ReadableStream);
  assert.equal(await new Response(init.body).text(), "new");
});

test("under Deno, a broken connection leaves a write in doubt", async (context) => {
  pretendDeno(context);
  context.mock.method(globalThis, "fetch", failing(new TypeError(CUT)));
  await assert.rejects(create(), { name: "MaybeWritten" });
});

test("under Deno, a program's own fetch may have resent the write", async (context) => {
  pretendDeno(context);
  await assert.rejects(create({ fetch: failing(new TypeError(REFUSED)) }), {
    name: "MaybeWritten",
  });
});

for (const [cause, name] of [
  [{ code: "EHOSTUNREACH", syscall: "connect" }, "Conflict"],
  [{ code: "EHOSTUNREACH", syscall: "read" }, "MaybeWritten"],
  [{ code: "ERR_SSL_DECRYPTION_FAILED_OR_BAD_RECORD_MAC" }, "MaybeWritten"],
] as const) {
  test(`in Node.js, ${JSON.stringify(cause)} leads to ${name}`, () =>
    assert.rejects(create({ fetch: failing(new TypeError("fetch failed", { cause })) }), { name }));
}
