// Sessions, beyond the behaviours that all clients share.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type Fetch, Unavailable } from "starling-client";

/** A session whose requests never leave the process, and wait until the test responds. */
function mocked() {
  const open: { token: string | undefined; respond: (value: number) => void }[] = [];
  const fetch: Fetch = (_, init) =>
    new Promise((resolve) => {
      const respond = (value: number) => {
        const headers = { "Starling-Session": `A${value}`, ETag: `"${value}"` };
        resolve(new Response(String(value), { headers }));
      };
      open.push({ token: init.headers["Starling-Session"], respond });
    });
  const session = new Client("http://127.0.0.1:1", { fetch, log: {}, timeout: "2m" }).session();
  /** Checks the token of the next request, and returns the function that responds to it. */
  const next = async (token: string) => {
    while (open.length === 0) await new Promise(setImmediate);
    const request = open.shift();
    assert.ok(request);
    assert.equal(request.token, token);
    return request.respond;
  };
  return { session, bucket: session.json<number>("b"), next };
}

test("a call that ends in the queue lets no other call pass", async () => {
  const { bucket, next } = mocked();
  const first = bucket.value("k");
  const respond = await next("new");
  const cancel = new AbortController();
  const cancelled = bucket.put("k", 1, { signal: cancel.signal });
  const late = bucket.put("k", 1, { timeout: "1ms" });
  const last = bucket.value(Buffer.from("k"));
  cancel.abort(new RangeError());
  await Promise.all([assert.rejects(cancelled, RangeError), assert.rejects(late, Unavailable)]);
  const other = bucket.value("other");
  (await next("new"))(7);
  assert.equal(await other, 7);
  respond(1);
  (await next("A1"))(2);
  assert.deepEqual([await first, await last], [1, 2]);
});

test("wait blocks no call, and never returns an older value", async () => {
  const { bucket, next } = mocked();
  const first = bucket.get("k");
  (await next("new"))(1);
  const waiting = bucket.wait(await first, "2m");
  const respond = await next("A1");
  const second = bucket.get("k");
  (await next("A1"))(3);
  await second;
  respond(2);
  (await next("A3"))(3);
  assert.equal((await waiting).value, 3);
});

test("a response does not undo resume", async () => {
  const { bucket, next } = mocked();
  const reading = bucket.get("k");
  const respond = await next("new");
  bucket.resume("k", "A9");
  respond(1);
  await reading;
  assert.equal(bucket.token("k"), "A9");
});

test("each session keeps the tokens of its last 10,000 keys", () => {
  const { session, bucket } = mocked();
  for (const key of [...Array(10_000).keys(), 0, 10_000]) bucket.resume(String(key), "A1");
  const tokens = ["0", "1", "2"].map((key) => session.text("b").token(key));
  assert.deepEqual(tokens, ["A1", "new", "A1"]);
  assert.equal(session.json("other").token("0"), "new");
  assert.equal(session.session().json("b").token("0"), "new");
});
