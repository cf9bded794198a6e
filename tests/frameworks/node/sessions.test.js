// The session store: expiry, races with a logout, and failures.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { Unavailable } from "starling";
import { SessionStore } from "starling/express-session";
import { call, client, counted, DAY_MS, db, interrupted, lose, run, unique } from "./support.js";

const bucket = unique();
const raw = db.text(bucket);
const storeOf = (nodes) => new SessionStore(nodes, { bucket });
const store = storeOf(db);
const keyOf = (kind, id) => `${kind}/${hash("sha256", id)}`;
const lasting = (days) => ({ cookie: { expires: new Date(Date.now() + days * DAY_MS) } });
const daysLeft = async (key) => Math.round(((await raw.get(key)).expires - Date.now()) / DAY_MS);

async function saved(session = lasting(1)) {
  const id = unique();
  await call(store, "set", id, session);
  return id;
}

test("a session is stored as JSON.stringify does", async () => {
  const session = { cookie: { toJSON: () => ({}) }, at: new Date(), no: undefined, large: 2 ** 60 };
  assert.deepEqual(
    await call(store, "get", await saved(session)),
    JSON.parse(JSON.stringify(session)),
  );
  await assert.rejects(saved({ wrong: 1n }), TypeError);
});

test("a session lives as long as its cookie, or for the default ttl", async () => {
  const id = await saved({ cookie: { expires: null } });
  assert.equal(await daysLeft(keyOf("live", id)), 1);
  await call(store, "touch", id, lasting(9_000));
  assert.equal(await daysLeft(keyOf("live", id)), 3_650);
  await raw.touch(keyOf("live", id), "1h");
  await call(store, "compareAndSet", id, id, { cookie: { expires: null } });
  assert.equal(await daysLeft(keyOf("live", id)), 1);
  await call(store, "set", id, lasting(-1));
  await call(store, "touch", id, lasting(1));
  assert.equal(await call(store, "get", id), null);
});

test("a marker outlives its session, and a second logout does not shorten it", async () => {
  const id = await saved(lasting(30));
  for (const _ of [1, 2]) {
    await call(store, "destroy", id);
    assert.equal(await daysLeft(keyOf("ended", id)), 31);
  }
});

for (const [outer, request, inner] of [
  ["destroy", /^PUT .*ended/, "set"],
  ["destroy", /^DELETE .*live/, "set"],
  ["set", /^PUT .*live/, "destroy"],
  ["set", /^GET .*ended/, "destroy"],
]) {
  test(`no value remains if ${inner} runs within ${outer}, before ${request.source}`, async (t) => {
    const id = await saved();
    const parameters = { set: [id, lasting(1)], destroy: [id] };
    const action = t.mock.fn(() => call(store, inner, ...parameters[inner]));
    await call(storeOf(interrupted(request, action)), outer, ...parameters[outer]);
    assert.equal(action.mock.callCount(), 1);
    assert.equal(await raw.value(keyOf("live", id)), undefined);
  });
}

test("a retried touch that finds no value is no error", async () => {
  const id = await saved();
  const nodes = interrupted(/^PATCH .*live/, () => call(store, "destroy", id).then(lose));
  await call(storeOf(nodes), "touch", id, lasting(2));
  assert.equal(await raw.value(keyOf("live", id)), undefined);
});

test("a stale touch does not shorten a session", async () => {
  const id = await saved(lasting(30));
  await call(store, "touch", id, lasting(1));
  assert.equal(await daysLeft(keyOf("live", id)), 30);
});

for (const other of ["set", "touch"]) {
  test(`a touch does not shorten a session that a concurrent ${other} extends`, async () => {
    const id = await saved();
    const nodes = interrupted(/^PATCH .*live/, () => call(store, other, id, lasting(30)));
    await call(storeOf(nodes), "touch", id, lasting(2));
    assert.equal(await daysLeft(keyOf("live", id)), 30);
  });
}

test("destroy deletes the session even if its marker is refused, and reports that", async () => {
  const id = await saved();
  const full = client({
    fetch: (url, init) =>
      init.method === "PUT" ? Response.json({}, { status: 403 }) : fetch(url, init),
  });
  await assert.rejects(call(storeOf(full), "destroy", id), { status: 403 });
  assert.equal(await call(store, "get", id), null);
});

test("a retried compareAndSet outlasts another save, but not a logout", async () => {
  const id = await saved();
  const saveAfter = (...other) => {
    const nodes = interrupted(/^PUT .*live/, () => call(store, ...other).then(lose));
    return call(storeOf(nodes), "compareAndSet", id, id, { after: other[0] });
  };
  await saveAfter("set", id, lasting(2));
  assert.deepEqual(await call(store, "get", id), { after: "set" });
  await assert.rejects(saveAfter("destroy", id), { code: "ENOENT" });
});

test("an unreachable cluster is an error, not a missing session", async () => {
  const lookup = (url) => (url.includes("/buckets/") ? Response.json({ resolve: "lww" }) : lose());
  for (const fetch of [lose, lookup]) {
    await assert.rejects(
      call(storeOf(client({ timeout: "200ms", fetch })), "get", "a"),
      Unavailable,
    );
  }
});

test("a callback that throws is called once, and its error is not swallowed", async () => {
  const program = `import { SessionStore } from "starling/express-session";
    process.on("uncaughtException", (error, origin) => console.log(error.message, origin));
    new SessionStore(process.env.NODES).get("none", () => { throw new Error("mine"); });`;
  const { stdout } = await run("node", ["--input-type=module", "--eval", program]);
  assert.equal(stdout, "mine uncaughtException\n");
});

test("an unchanged session takes one request, until a touch extends it by a fiftieth", async () => {
  const id = await saved(lasting(100));
  const { nodes, requests } = counted();
  const counting = storeOf(nodes);
  await call(counting, "get", id);
  await call(counting, "touch", id, lasting(101));
  assert.deepEqual(requests, ["POST"]);
  await call(counting, "touch", id, lasting(103));
  assert.equal(await daysLeft(keyOf("live", id)), 103);
});

test("a touch extends a session that was shortened after it was read", async () => {
  const id = await saved(lasting(30));
  await call(store, "get", id);
  await Promise.all([call(store, "set", id, lasting(1)), call(store, "touch", id, lasting(30))]);
  assert.equal(await daysLeft(keyOf("live", id)), 30);
});

test("a session under its plain id, as 0.6.0 stored it, is not found", async () => {
  const id = unique();
  await raw.put(`live/${id}`, JSON.stringify(lasting(1)));
  assert.equal(await call(store, "get", id), null);
});

test("the first generation of Fastify is returned, although it is not stored", async () => {
  const id = unique();
  const session = { __fastifySessionMetadata: { generation: id } };
  await call(store, "set", id, session);
  assert.ok(!(await raw.value(keyOf("live", id))).includes(id));
  assert.deepEqual(await call(store, "get", id), session);
});
