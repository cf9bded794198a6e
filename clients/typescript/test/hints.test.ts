// Hints in the responses to queries, counts, edits and `configure`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "starling-client";

/** A bucket of a new client, whose responses have these hints, one after the other. */
function hinting(...hints: (string | undefined)[]) {
  const fetch = async () => Response.json({ keys: [], next: null, hint: hints.shift() });
  return new Client("http://127.0.0.1:1", { fetch }).json("b");
}

test("each client logs each hint once", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const bucket = hinting("a", undefined, "a", "b", "b");
  for (let left = 3; left > 0; left -= 1) await bucket.findPage("by-a", []);
  for (let left = 2; left > 0; left -= 1) await bucket.configure({ n: 3 });
  await hinting("b").findPage("by-a", []);
  const logged = warn.mock.calls.flatMap((call) => call.arguments);
  assert.deepEqual(logged, ["starling: a", "starling: b", "starling: b"]);
});

test("hints of edits, batches and counts are logged once", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const edited = (hint: string) => ({ status: 200, counters: {}, hint });
  const round = [
    edited("a"),
    { results: [edited("b"), edited("c")] },
    { count: 0, next: null, hint: "d" },
  ];
  const bodies = [...round, ...round];
  const fetch = async () => Response.json(bodies.shift());
  const bucket = new Client("http://127.0.0.1:1", { fetch }).json("b");
  const edit = { at_least: { "/n": 0 } };
  while (bodies.length > 0) {
    await bucket.edit("k", edit);
    await bucket.atomic().edit("k", edit).edit("l", edit).commit();
    await bucket.findCount("by-a");
  }
  const logged = warn.mock.calls.flatMap((call) => call.arguments);
  assert.deepEqual(logged, ["starling: a", "starling: b", "starling: c", "starling: d"]);
});

test("a client logs at most 100 hints", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const hints = Array.from({ length: 101 }, (_, number) => String(number));
  const bucket = hinting(...hints);
  for (const _ of hints) await bucket.findPage("by-a", []);
  assert.equal(warn.mock.callCount(), 100);
});
