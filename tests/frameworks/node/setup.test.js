// Stores set their buckets up, or say why they can't.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Client } from "starling";
import { SessionStore } from "starling/express-session";
import { KeyvStore } from "starling/keyv";
import { call, db, interrupted, run, unique, without } from "./support.js";

const { CLUSTER_BINARY, SECURE_NODE, NODE_EXTRA_CA_CERTS } = process.env;
const admin = new Client(SECURE_NODE, { token: readFileSync("secure/token"), timeout: "30s" });
const declaredOnly = (nodes, declared_only) =>
  nodes.request("PATCH", "/v1/cluster", { json: { declared_only } });
const resolveOf = async (bucket) =>
  (await (await admin.request("GET", `/v1/buckets/${bucket}`)).json()).resolve;

/** Runs a command as the administrator of the node that requires tokens. */
async function starling(command) {
  const env = {
    STARLING_NODE: SECURE_NODE,
    STARLING_CA: NODE_EXTRA_CA_CERTS,
    STARLING_TOKEN_FILE: "secure/token",
  };
  return (await run(CLUSTER_BINARY, command.split(" "), { env })).stdout;
}

test("without the right admin, the error names a command that helps", async () => {
  const token = await starling(
    "token create shop --rights read,write --buckets express-sessions,keyv",
  );
  const shop = new Client(SECURE_NODE, { token, timeout: "30s" });
  const [sessions, cache] = [new SessionStore(shop), new KeyvStore(shop)];
  const writes = {
    "express-sessions": () => call(sessions, "set", "a", {}),
    keyv: () => cache.set("a", "1"),
  };
  for (const [bucket, write] of Object.entries(writes)) {
    const command = `bucket set ${bucket} --resolve lww`;
    await assert.rejects(write(), new RegExp(`starling ${command}$`));
    await starling(command);
    await write();
  }
  await cache.clear();
});

test("an exact bucket works, and a document bucket is refused", async () => {
  await admin.json("exact").configure({ exact: true });
  const store = new SessionStore(admin, { bucket: "exact" });
  await call(store, "set", "a", { user: 7 });
  await call(store, "touch", "a", {});
  assert.deepEqual(await call(store, "get", "a"), { user: 7 });
  await call(store, "destroy", "a");
  assert.equal(await call(store, "get", "a"), null);
  await admin.json("posts").configure({ documents: true });
  await assert.rejects(new KeyvStore(admin, { bucket: "posts" }).get("a"), /holds documents/);
});

test("a bucket that lost its properties shows no siblings, and is set up again", async (t) => {
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  const store = Object.assign(new KeyvStore(admin, { bucket: "reset" }), { namespace: "n" });
  await store.set("a", "0");
  await admin.request("DELETE", "/v1/buckets/reset");
  const path = "/v1/kv/reset/n/a";
  const headers = {
    "Starling-Context": (await admin.request("GET", path)).headers.get("Starling-Context"),
  };
  for (const value of ["2", "1"])
    await admin.request("PUT", path, { json: { key: "a", value }, headers });
  assert.equal(await store.get("a"), "2");
  assert.equal(await resolveOf("reset"), "siblings");
  now += 11_000;
  await store.get("a");
  assert.equal(await resolveOf("reset"), "lww");
});

test("a write declares a bucket that is no longer declared", async (t) => {
  await declaredOnly(admin, true);
  t.after(() => declaredOnly(admin, false));
  const store = new KeyvStore(admin, { bucket: "undeclared" });
  await store.get("a");
  for (const write of [
    () => store.set("a", "1"),
    () => store.setMany([{ key: "a", value: "1" }]),
  ]) {
    await admin.request("DELETE", "/v1/buckets/undeclared");
    await write();
    assert.equal(await resolveOf("undeclared"), "lww");
  }
});

for (const isOn of [false, true]) {
  test(`set-up works while a node is down, with declared_only ${isOn}`, async (t) => {
    await declaredOnly(db, isOn);
    t.after(() => declaredOnly(db, false));
    await without(1, async () => {
      const store = new KeyvStore(db, { bucket: unique() });
      await store.set("a", "1");
      assert.equal(await store.get("a"), "1");
    });
  });
}

test("a bucket with foreign keys is refused until it is set to lww", async () => {
  await admin.json("carts").put("a", 1);
  const store = new KeyvStore(admin, { bucket: "carts" });
  const command = "bucket set carts --resolve lww";
  for (const _ of [1, 2]) await assert.rejects(store.get("a"), new RegExp(`has keys.*${command}$`));
  assert.equal(await resolveOf("carts"), "siblings");
  await starling(`${command} --yes`);
  await store.set("a", "1");
});

test("the keys of a store that starts at the same time are not foreign", async () => {
  const bucket = unique();
  const nodes = interrupted(/^GET .*v1\/keys/, () => new KeyvStore(db, { bucket }).set("a", "1"));
  assert.equal(await new KeyvStore(nodes, { bucket }).get("a"), "1");
});

test("argument errors show the right call, and no token", () => {
  const token = "SECRET";
  const isSafe = (error) => error instanceof TypeError && !error.message.includes(token);
  for (const Class of [Client, SessionStore, KeyvStore]) {
    for (const wrong of [
      { client: new Client(SECURE_NODE, { token }) },
      { nodes: SECURE_NODE, token },
    ]) {
      for (const nodes of [wrong, [wrong]]) assert.throws(() => new Class(nodes), isSafe);
      for (const options of [token, { bucket: wrong }, { ttl: wrong }, { timeout: wrong }]) {
        assert.throws(() => new Class(SECURE_NODE, options), isSafe);
      }
      assert.throws(() => new Class(wrong), new RegExp(`new ${Class.name}\\(`));
    }
  }
});

test("option errors advise only values that the store accepts", () => {
  for (const Store of [SessionStore, KeyvStore]) {
    for (const options of [{ ttl: 86_400 }, "name", null]) {
      assert.throws(
        () => new Store(db, options),
        ({ message }) => !/none|timeout/.test(message),
      );
    }
  }
});
