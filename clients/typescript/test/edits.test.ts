// Edits, beyond the behaviours that all clients share.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type Fetch } from "starling-client";
import type { FetchInit } from "../dist/world.js";

const COUNTED = '{"counters":{"/n":1}}';

/** A client whose requests never leave the process. `respond` returns the body of each 200. */
function mocked(respond: (init: FetchInit) => string | Promise<string> = () => COUNTED) {
  const sent: FetchInit[] = [];
  const fetch: Fetch = async (_, init) => {
    sent.push(init);
    return new Response(await respond(init));
  };
  const client = new Client("http://127.0.0.1:1", { fetch, log: {}, timeout: "2m" });
  const senders = () => sent.map(({ headers }) => headers["Starling-Sender"]);
  return { client, counts: client.json("counts"), sent, senders };
}

test("open edits have different senders, and the last released is taken first", async () => {
  const waiting: ((body: string) => void)[] = [];
  let isHeld = false;
  const { client, counts, senders } = mocked(() =>
    isHeld ? new Promise((resolve) => waiting.push(resolve)) : COUNTED,
  );
  await counts.increment("k", "/n");
  isHeld = true;
  const [first, second] = [counts.increment("k", "/n"), counts.increment("k", "/n")];
  while (waiting.length < 2) await new Promise(setImmediate);
  isHeld = false;
  waiting[0]?.(COUNTED);
  await first;
  waiting[1]?.(COUNTED);
  await second;
  await client.json("other").increment("k", "/n");
  const [one, , other] = senders();
  assert.notEqual(one, other);
  assert.deepEqual(senders(), [one, one, other, other]);
});

test("a burst of edits uses no more senders than connections", async () => {
  const { counts, senders } = mocked();
  await Promise.all(Array.from({ length: 300 }, () => counts.increment("k", "/n")));
  assert.equal(senders().length, 300);
  assert.ok(!senders().includes(undefined));
  const { size } = new Set(senders());
  assert.ok(size <= 32, `${size} senders`);
});

test("two clients share no sender", async () => {
  const [one, other] = [mocked(), mocked()];
  await one.counts.increment("k", "/n");
  await other.counts.increment("k", "/n");
  assert.notDeepEqual(one.senders(), other.senders());
});

test("a cancelled edit drops its sender", async () => {
  const controller = new AbortController();
  const { counts, senders } = mocked(() => {
    if (controller.signal.aborted) return COUNTED;
    controller.abort();
    throw controller.signal.reason;
  });
  const cancelled = counts.increment("k", "/n", 1, { signal: controller.signal });
  await assert.rejects(cancelled, { name: "MaybeWritten" });
  await counts.increment("k", "/n");
  assert.equal(new Set(senders()).size, 2);
});

test("a wrong edit is a TypeError, and nothing is sent", async () => {
  const { counts, sent } = mocked();
  for (const by of [0.5, 2 ** 53, Number.NaN, "1", 1n, true, null] as number[]) {
    await assert.rejects(
      counts.increment("k", "/n", by),
      /TypeError: .*\/n must be a safe integer/,
    );
    assert.throws(() => counts.atomic().increment("k", "/n", by), TypeError);
  }
  await assert.rejects(counts.edit("k", { atLeast: {} } as never), /no operation atLeast/);
  await assert.rejects(counts.edit("k", { set: { "/at": new Date() } }), /TypeError: .*Date/);
  await assert.rejects(counts.edit("k", undefined as never), /TypeError: an edit is an object/);
  assert.equal(sent.length, 0);
});

test("an edit sends only the given operations", async () => {
  const { counts, sent } = mocked();
  await counts.edit("k", { increment: { "/n": 2 }, set: undefined });
  assert.equal(sent[0]?.body, '{"increment":{"/n":2}}');
});

const LARGE = '{"status":200,"counters":{"/m":1,"/n":9007199254740993}}';
const APPLIED = {
  name: "InvalidValue",
  message: /was applied, so don't repeat it/,
  maybeApplied: true,
  data: new TextEncoder().encode("9007199254740993"),
};

test("an increment beyond 2^53 fails with the exact number, and is not repeated", async () => {
  const { counts, sent } = mocked(() => LARGE);
  await assert.rejects(counts.increment("k", "/n"), APPLIED);
  assert.equal(sent.length, 1);
});

test("an edit or a batch succeeds, and only its counter beyond 2^53 can't be read", async () => {
  const edit = { increment: { "/m": 1, "/n": 1 } };
  const alone = await mocked(() => LARGE).counts.edit("k", edit);
  const { counts } = mocked(() => `{"results":[${LARGE}]}`);
  const [entry] = await counts.atomic().edit("k", edit).commit();
  for (const counters of [alone, entry?.counters]) {
    assert.equal(counters?.["/m"], 1);
    assert.throws(() => counters?.["/n"], APPLIED);
  }
});

test("a response without the incremented number is not from a node", async () => {
  const inDoubt = { name: "Refused", maybeApplied: true };
  for (const counters of ["{}", '{"/n":"1"}', '{"/n":1.5}', "[1]", "null"]) {
    const single = mocked(() => `{"counters":${counters}}`);
    await assert.rejects(single.counts.increment("k", "/n"), inDoubt);
    const batch = mocked(() => `{"results":[{"status":200,"counters":${counters}}]}`);
    await assert.rejects(batch.counts.atomic().increment("k", "/n").commit(), inDoubt);
  }
});

test("the entry of an edit in a batch has counters and no value", async () => {
  const results = [{ status: 200, counters: { "/n": 4 } }, { status: 204 }];
  const { counts } = mocked(() => JSON.stringify({ results }));
  const [edited, written] = await counts.atomic().increment("k", "/n").put("other", 1).commit();
  assert.deepEqual([edited?.exists, edited?.counters, written?.counters], [true, { "/n": 4 }, {}]);
  assert.throws(() => edited?.value, /TypeError: .*add a get/);
});

test("a condition that is undefined is rejected, and nothing is sent", async () => {
  const { counts, sent } = mocked();
  for (const name of ["expect", "at_least", "at_most"]) {
    for (const condition of [{ "/n": undefined }, undefined]) {
      const edit = { [name]: condition, increment: { "/n": -1 } };
      const error = new RegExp(`TypeError: ${name} (has|is) undefined`);
      await assert.rejects(counts.edit("k", edit), error);
      assert.throws(() => counts.atomic().edit("k", edit), error);
    }
  }
  assert.equal(sent.length, 0);
});

test("an ifExists that is undefined or null is rejected, and nothing is sent", async () => {
  const { counts, sent } = mocked();
  const error = /TypeError: ifExists is true or false/;
  for (const ifExists of [undefined, null]) {
    const options = { ifExists } as never;
    await assert.rejects(counts.put("k", 1, options), error);
    await assert.rejects(counts.delete("k", options), error);
    await assert.rejects(counts.increment("k", "/n", 1, options), error);
    assert.throws(() => counts.atomic().put("k", 1, options), error);
    assert.throws(() => counts.atomic().delete("k", options), error);
    assert.throws(() => counts.atomic().increment("k", "/n", 1, options), error);
  }
  assert.equal(sent.length, 0);
});

test("headers of another form than an object of texts are rejected", async () => {
  const fetch = async () => assert.fail("a request was sent");
  const db = new Client("http://127.0.0.1:1", { fetch });
  const pairs: [string, string][] = [["If-None-Match", "*"]];
  for (const headers of [new Headers(pairs), pairs, { "If-Match": undefined }]) {
    const sending = db.request("PUT", "/v1/kv/b/k", { json: 1, headers } as never);
    await assert.rejects(sending, /TypeError: headers is an object of texts/);
  }
});
