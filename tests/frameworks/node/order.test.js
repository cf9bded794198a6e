// Calls that don't wait for each other: their order, their batches, and their failures.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import Keyv5 from "keyv";
import Keyv6 from "keyv6";
import { InvalidValue, Unavailable } from "starling";
import { SessionStore } from "starling/express-session";
import { KeyvStore } from "starling/keyv";
import { call, client, counted, db, lose, NODES, unique } from "./support.js";

const bucket = unique();
const times = (count, make) => Array.from({ length: count }, (_, at) => make(at));
const pick = (all) => all[Math.floor(Math.random() * all.length)];

/** A client whose requests overtake each other. */
const shuffling = () =>
  client({ fetch: (url, init) => sleep(Math.random() * 10).then(() => fetch(url, init)) });

test("calls of a Keyv store have the results that they would have one after another", async () => {
  const store = Object.assign(new KeyvStore(shuffling(), { bucket }), { namespace: unique() });
  const model = new Map();
  const set = (key, value) => Boolean(model.set(key, value));
  const calls = [
    (key) => [store.get(key), model.get(key)],
    (key) => [store.has(key), model.has(key)],
    (key) => [store.getMany([key, "a"]), [model.get(key), model.get("a")]],
    (key, value) => [store.set(key, value), set(key, value)],
    (key, value) => [store.set(key, { value }), set(key, { value })],
    (key, value) => [store.setMany([{ key, value }]), [set(key, value)]],
    (key) => [store.delete(key), model.delete(key)],
  ];
  const made = [];
  for (let at = 0; at < 400; at += 1) {
    made.push(pick(calls)(pick(["a", "b", "c"]), String(at)));
    if (at % 10 === 0) await sleep(Math.random() * 20);
  }
  for (const [result, expected] of made) assert.deepEqual(await result, expected);
});

test("clear removes the values whose saves began before it", async () => {
  const store = Object.assign(new KeyvStore(shuffling(), { bucket }), { namespace: unique() });
  const keys = times(50, String);
  await Promise.all([...keys.map((key) => store.set(key, "1")), store.clear()]);
  assert.ok(!(await store.hasMany(keys)).includes(true));
});

test("a read of a session sees the save and the logout that began before it", async () => {
  const store = new SessionStore(shuffling(), { bucket });
  const id = unique();
  const get = () => call(store, "get", id);
  const made = [];
  for (let count = 0; count < 20; count += 1) {
    made.push([call(store, "set", id, { count }), undefined], [get(), { count }]);
    await sleep(Math.random() * 10);
  }
  made.push([call(store, "destroy", id), undefined], [get(), null]);
  made.push([call(store, "set", id, { late: true }), undefined], [get(), null]);
  for (const [result, expected] of made) assert.deepEqual(await result, expected);
});

test("stores that name the same nodes keep one order", async () => {
  const [one, other] = times(2, () => new KeyvStore(NODES, { bucket }));
  for (const value of times(20, String)) {
    assert.deepEqual(await Promise.all([one.set("k", value), other.get("k")]), [true, value]);
  }
});

test("a waiting call is not affected by what its caller, or another reader, does to an object", async () => {
  const store = new KeyvStore(db, { bucket });
  const [key, value] = [unique(), { count: 1 }];
  const calls = [store.set(key, value), store.get(key), store.get(key)];
  value.count = 2;
  const [, one, other] = await Promise.all(calls);
  one.count = 3;
  assert.deepEqual([other, await store.get(key)], [{ count: 1 }, { count: 1 }]);
});

test("simultaneous saves and reads of one key take one request", async () => {
  const { nodes, requests } = counted();
  const store = new KeyvStore(nodes, { bucket });
  const values = times(500, String);
  const read = values.map((value) => Promise.all([store.set("busy", value), store.get("busy")]));
  assert.deepEqual(
    (await Promise.all(read)).map(([, value]) => value),
    values,
  );
  assert.deepEqual(requests, ["PUT"]);
});

for (const Keyv of [Keyv5, Keyv6]) {
  test(`a burst of reads goes in batches, and has no false miss (${Keyv === Keyv5 ? 5 : 6})`, async () => {
    const { nodes, requests } = counted();
    const cache = new Keyv(new KeyvStore(nodes, { bucket }), { namespace: unique() });
    const keys = times(5_000, String);
    await cache.setMany(keys.map((key) => ({ key, value: key })));
    requests.length = 0;
    assert.deepEqual(await Promise.all(keys.map((key) => cache.get(key))), keys);
    assert.ok(requests.length <= 100, `${requests.length} requests`);
  });

  test(`a failed read is one error event (${Keyv === Keyv5 ? 5 : 6})`, async () => {
    const cache = new Keyv(new KeyvStore(client({ timeout: "50ms", fetch: lose })));
    const errors = [];
    cache.on("error", (error) => errors.push(error));
    assert.equal(await cache.get("a"), undefined);
    assert.equal(errors.length, 1);
    assert.ok(errors[0] instanceof Unavailable);
    const reads = [
      cache.has("a"),
      cache.getMany(["a"]),
      cache.hasMany(["a"]),
      cache.iterator().next(),
    ];
    await Promise.allSettled(reads);
    assert.equal(errors.length, 1 + reads.length);
  });
}

test("a burst of writes waits before its timeouts begin", async () => {
  const respond = (url) =>
    url.includes("/buckets/")
      ? Response.json({ resolve: "lww" })
      : sleep(100).then(() => new Response(null, { status: 204 }));
  // The burst takes at least 5 s.
  const store = new KeyvStore(client({ timeout: "4s", fetch: respond }));
  await Promise.all(times(1_500, (at) => store.set(String(at), "1")));
});

test("an unreadable value or a long id fails no other read of its batch", async () => {
  const store = new KeyvStore(db, { bucket });
  await store.set("good", "1");
  await db.text(bucket).put("/bad", "no JSON");
  const [good, bad] = await Promise.allSettled([store.get("good"), store.get("bad")]);
  assert.equal(good.value, "1");
  assert.ok(bad.reason instanceof InvalidValue);
  const sessions = new SessionStore(db, { bucket });
  const reads = ["a", "a".repeat(3_000)].map((id) => call(sessions, "get", id));
  assert.deepEqual(await Promise.all(reads), [null, null]);
});

test("while the cluster is unreachable, waiting calls fail with those before them", async () => {
  let isDown = false;
  const nodes = client({
    fetch: (url, init) => (isDown ? lose() : fetch(url, init)),
    timeout: "2s",
  });
  const store = new KeyvStore(nodes, { bucket });
  await store.set("a", "1");
  isDown = true;
  const calls = [
    ...times(100, () => store.delete("a")),
    ...times(1_000, (at) => store.set(String(at), "1")),
  ];
  const failures = (await Promise.allSettled(calls)).map(({ reason }) => reason);
  const untried = failures.filter(({ message }) => message.startsWith("not tried"));
  assert.ok(untried.length > 1_000, `${untried.length} calls were not tried`);
  assert.ok(untried.every((error) => error instanceof Unavailable));
  isDown = false;
  assert.equal(await store.get("a"), "1");
});
