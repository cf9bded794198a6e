// The Keyv store under both major versions, beyond Keyv's own suite.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import Keyv5 from "keyv";
import Keyv4 from "keyv4";
import Keyv6 from "keyv6";
import { KeyvStore } from "starling/keyv";
import { client, DAY_MS, db, interrupted, lose, unique } from "./support.js";

for (const [version, Keyv] of [
  [5, Keyv5],
  [6, Keyv6],
]) {
  const open = (bucket, options) =>
    new Keyv(new KeyvStore(db, { bucket }), { throwOnErrors: true, ...options });

  test(`Keyv ${version}: values expire as the call says, whatever the bucket's ttl`, async () => {
    const bucket = unique();
    await db.json(bucket).configure({ ttl: "7d" });
    const keyv = open(bucket);
    await keyv.set("a", 1);
    await keyv.set("b", 1, 2 * DAY_MS + 0.5);
    await keyv.setMany([
      { key: "c", value: 1, ttl: 9_000 * DAY_MS },
      { key: "d", value: 1 },
    ]);
    const days = {};
    for await (const { key, expires } of db.json(bucket).list()) {
      days[key.at(-1)] = expires && Math.round((expires - Date.now()) / DAY_MS);
    }
    assert.deepEqual(days, { a: undefined, b: 2, c: 3_650, d: undefined });
  });

  test(`Keyv ${version}: calls for many keys return that version's results`, async () => {
    const keyv = open(unique());
    const items = ["a", "b", "a"].map((key, value) => ({ key, value }));
    assert.deepEqual(await keyv.setMany(items), [true, true, true]);
    assert.deepEqual(await keyv.getMany(["a", "none", "b", "a"]), [2, undefined, 1, 2]);
    assert.deepEqual(await keyv.hasMany(["a", "none"]), [true, false]);
    assert.deepEqual(await keyv.deleteMany(["a", "none"]), version === 5 ? false : [true, false]);
    assert.deepEqual([await keyv.delete("a"), await keyv.delete("b")], [false, true]);
    await keyv.disconnect();
  });

  test(`Keyv ${version}: clear and iterator stay within their namespace`, async () => {
    const bucket = unique();
    const names = [undefined, "a", "a:b", "a::b", "a/b", "a%2Fb", "n".repeat(3_000)];
    for (const useKeyPrefix of [true, false]) {
      const all = names.map((namespace) => open(bucket, { namespace, useKeyPrefix }));
      for (const [at, keyv] of all.entries()) await keyv.set("b:c", at);
      for (const [at, keyv] of all.entries()) {
        assert.deepEqual(
          (await Array.fromAsync(keyv.iterator())).map(([, value]) => value),
          [at],
        );
        await keyv.clear();
        assert.equal(await keyv.has("b:c"), false);
      }
    }
  });
}

test("any text is a key, and the iterator returns it unchanged", async () => {
  const store = new KeyvStore(db, { bucket: unique() });
  const keys = ["", "#", "../a", "\0", "\ud800", "\ud801", "é".repeat(2_000), "é".repeat(2_001)];
  const items = new Map(keys.map((key, at) => [key, String(at)]));
  for (const [key, value] of items) await store.set(key, value);
  assert.deepEqual(await store.getMany(keys), [...items.values()]);
  assert.deepEqual(new Map(await Array.fromAsync(store.iterator())), items);
  assert.equal(await store.deleteMany(keys), true);
});

test("a retried delete that finds no value is no error", async () => {
  assert.equal(await new KeyvStore(interrupted(/^DELETE/, lose)).delete(unique()), false);
});

test("too large a value deletes its key, and is logged", async () => {
  const warnings = [];
  const nodes = client({ log: { warn: (message) => warnings.push(message) } });
  const store = new KeyvStore(nodes, { bucket: unique() });
  const large = "x".repeat(9 << 20);
  await store.setMany(["a", "b", "c"].map((key) => ({ key, value: "old" })));
  assert.deepEqual(await Promise.all([store.set("a", large), store.get("a")]), [false, undefined]);
  const items = [
    { key: "b", value: large },
    { key: "c", value: "new" },
  ];
  assert.deepEqual(await store.setMany(items), [false, true]);
  assert.deepEqual(await store.getMany(["a", "b", "c"]), [undefined, undefined, "new"]);
  assert.equal(warnings.filter((text) => text.includes("too large to be cached")).length, 2);
});

for (const [version, Keyv] of Object.entries({ 5: Keyv5, 6: Keyv6 })) {
  test(`Keyv ${version}: with missIfDown, an outage is a logged miss without retries`, async () => {
    const warnings = [];
    let failed = 0;
    let isDown = false;
    const nodes = client({
      log: { warn: (message) => warnings.push(message) },
      fetch(url, init) {
        failed += isDown ? 1 : 0;
        return isDown ? lose() : fetch(url, init);
      },
    });
    const store = new KeyvStore(nodes, { bucket: unique(), missIfDown: true });
    const keyv = new Keyv(store, { throwOnErrors: true });
    await keyv.set("a", 1);
    isDown = true;
    assert.equal(await keyv.get("a"), undefined);
    assert.equal(failed, 3);
    assert.deepEqual(await keyv.getMany(["a", "b"]), [undefined, undefined]);
    assert.deepEqual([await store.set("a", "2"), await keyv.delete("a")], [false, false]);
    assert.deepEqual(await store.setMany([{ key: "a", value: "3" }]), [false]);
    assert.ok(warnings.some((text) => text.includes("count as misses")));
    isDown = false;
    while ((await keyv.get("a")) === undefined) await sleep(100);
    assert.equal(await keyv.get("a"), 1);
  });
}

test("with missIfDown, only reads give up early", async () => {
  const told = {};
  const nodes = client({
    timeout: undefined,
    fetch(url, init) {
      if (url.includes("/v1/kv")) told[init.method] ??= Number(/timeout=(\d+)ms/.exec(url)[1]);
      return fetch(url, init);
    },
  });
  const store = new KeyvStore(nodes, { bucket: unique(), missIfDown: true });
  while (Object.keys(told).length < 3) {
    await store.set("a", "1");
    await store.get("a");
    await store.delete("a");
    await sleep(10);
  }
  // Nodes need about half a second to notice a stalled replica.
  assert.ok(told.GET < 1_000 && Math.min(told.PUT, told.DELETE) > 1_000, JSON.stringify(told));
});

test("Keyv 4, which older packages bring along, takes the store", async () => {
  const keyv = new Keyv4({ store: new KeyvStore(db, { bucket: unique() }) });
  await keyv.set("a", { n: 1 }, DAY_MS);
  assert.deepEqual(await keyv.get(["a", "b"]), [{ n: 1 }, undefined]);
  assert.equal(await keyv.delete("a"), true);
  assert.equal(await keyv.get("a"), undefined);
});
