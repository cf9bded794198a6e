// Hints in the responses to queries and to `configure`.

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

test("a client logs at most 100 hints", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const hints = Array.from({ length: 101 }, (_, number) => String(number));
  const bucket = hinting(...hints);
  for (const _ of hints) await bucket.findPage("by-a", []);
  assert.equal(warn.mock.callCount(), 100);
});
