// JSON hooks, and the bounds of edits.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Client, InvalidValue } from "starling-client";
import { z } from "zod";
import { Cluster } from "../support/cluster.ts";

const HOOKS = { decode: z.coerce.date().parse, encode: (day: Date) => day.toISOString() };
const [EARLY, LATE] = [new Date(1_000), new Date(2_000)];

let cluster: Cluster;
let db: Client;

before(async () => {
  cluster = await Cluster.start();
  db = new Client(cluster.urls, { timeout: "30s" });
});
after(() => cluster.stop());

test("hooks apply to defaults, updates, batches, lists and changes", async () => {
  const days = db.json("days", { ...HOOKS, default: EARLY });
  await days.configure({ exact: true, changes: true });
  await days.update("a", (day) => day.value.setTime(day.value.getTime() + 1_000));
  assert.deepEqual(await days.value("missing"), EARLY);
  await days.putMany([["b", LATE]]);
  const batch = await days.atomic().get("a").get("b").put("c", LATE).commit();
  const changed = new Map<string, { value: Date }>();
  for await (const page of days.changes("", { since: "beginning" })) {
    for (const entry of page) changed.set(entry.key, entry);
    if (changed.size === 3) break;
  }
  const many = await days.getMany(["a", "b", "c"]);
  for (const entries of [batch, many, await Array.fromAsync(days.list()), [...changed.values()]]) {
    assert.deepEqual(
      entries.map(({ value }) => value),
      [LATE, LATE, LATE],
    );
  }
});

test("a merge function gets decoded values", async () => {
  const days = db.json("merged", { ...HOOKS, merge: (a, b) => (+a > +b ? a : b) });
  const first = await db.request("PUT", "/v1/kv/merged/a", { json: 0 });
  const headers = { "Starling-Context": first.headers.get("Starling-Context") ?? "" };
  for (const json of [+LATE, +EARLY]) await db.request("PUT", "/v1/kv/merged/a", { json, headers });
  const { siblings, value } = await days.get("a");
  assert.deepEqual([siblings.length, value], [2, LATE]);
});

test("failing hooks throw the client's errors", async () => {
  await db.json("wrong").put("a", "soon");
  const days = db.json("wrong", HOOKS);
  await assert.rejects(
    days.get("a"),
    (error) => error instanceof InvalidValue && error.cause instanceof z.ZodError,
  );
  await assert.rejects(days.put("a", new Date(Number.NaN)), TypeError);
  assert.throws(() => db.json("wrong", { decode: z.int().parse, default: 0.5 }), TypeError);
  assert.throws(() => db.json("wrong", { decode: z.int() as never }), TypeError);
  assert.throws(() => db.text("wrong", HOOKS as never), TypeError);
});

test("edits skip the hooks, and undefined is no bound of a list", async () => {
  const stock = db.json("stock", { encode: () => assert.fail() });
  await stock.configure({ documents: true });
  const edit = { increment: { "/n": -1 } };
  assert.deepEqual(await stock.edit("a", edit), { "/n": -1 });
  assert.deepEqual(
    await Array.fromAsync(stock.keys(undefined, { start: undefined, end: undefined })),
    ["a"],
  );
});

test("a conflict tells a missing value from a failed bound", async () => {
  const seats = db.json("seats");
  await seats.configure({ exact: true });
  await seats.put("full", { n: 0 });
  const edit = { increment: { "/n": -1 }, at_least: { "/n": 0 } };
  await assert.rejects(seats.edit("full", edit, { ifExists: true }), /at_least/);
  await assert.rejects(seats.edit("none", edit, { ifExists: true }), /has no value/);
  const batch = (key: string) => seats.atomic().edit(key, edit, { ifExists: true }).commit();
  await assert.rejects(batch("full"), /does not hold/);
  await assert.rejects(batch("none"), /none has no value/);
});
