// Real applications, with slow requests and dying nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import fastifyCookie from "@fastify/cookie";
import fastifySession from "@fastify/session";
import express from "express";
import expressSession from "express-session";
import fastify from "fastify";
import Keyv from "keyv";
import { SessionStore } from "starling/express-session";
import { KeyvStore } from "starling/keyv";
import { browser, call, DAY_MS, db, unique, without } from "./support.js";

const FRAMEWORKS = {
  async Express(options, handle) {
    const app = express().use(expressSession({ ...options, resave: false }));
    app.get("/:action", async (request, response) => response.send(await handle(request)));
    const server = app.listen(0, "127.0.0.1");
    await once(server, "listening");
    return server;
  },
  async Fastify(options, handle) {
    const app = fastify().register(fastifyCookie).register(fastifySession, options);
    await app.get("/:action", handle).listen({ port: 0, host: "127.0.0.1" });
    return app.server;
  },
};

/** Starts an application that responds with the user and a count. `/slow` waits for `meanwhile`. */
async function start(t, framework, meanwhile) {
  const bucket = unique();
  const store = new SessionStore(db, { bucket });
  const cookie = { secure: false, maxAge: DAY_MS };
  const options = { store, cookie, secret: unique(), saveUninitialized: false };
  const server = await FRAMEWORKS[framework](options, async (request) => {
    const { action } = request.params;
    if (action === "login") {
      await call(request.session, "regenerate");
      Object.assign(request.session, { user: request.query.user, count: 0 });
    }
    if (action === "destroy" || action === "regenerate") await call(request.session, action);
    if (action === "slow") await meanwhile();
    if (action === "slow" || action === "count") request.session.count += 1;
    return request.session?.user ? `${request.session.user} ${request.session.count}` : "nobody";
  });
  t.after(() => server.close());
  const login = async (user) => {
    const visit = browser(server);
    assert.equal(await visit(`/login?user=${user}`), `${user} 0`);
    return visit;
  };
  return { login, raw: db.text(bucket) };
}

for (const framework of Object.keys(FRAMEWORKS)) {
  for (const logout of ["destroy", "regenerate"]) {
    test(`${framework}: a slower request does not undo ${logout}`, async (t) => {
      const { login } = await start(t, framework, () => visit.copy()(`/${logout}`));
      const visit = await login("ada");
      assert.equal(await visit.copy()("/slow"), "ada 1");
      assert.equal(await visit("/me"), "nobody");
    });

    test(`${framework}: a late write that wins by lww does not undo ${logout}`, async (t) => {
      const { login, raw } = await start(t, framework);
      const visit = await login("ada");
      const [{ key, value }] = await Array.fromAsync(raw.list("live/"));
      await visit.copy()(`/${logout}`);
      await raw.put(key, value);
      assert.equal(await visit("/me"), "nobody");
      if (logout === "destroy") assert.equal(await raw.value(key), undefined);
      await visit("/login?user=grace");
      assert.equal(await visit("/me"), "grace 0");
    });
  }

  test(`${framework}: no key or value has the id under which a session is found`, async (t) => {
    const get = t.mock.method(SessionStore.prototype, "get");
    const { login, raw } = await start(t, framework);
    const visit = await login("ada");
    const stored = [];
    for (const path of ["/count", "/regenerate", "/destroy"]) {
      await visit(path);
      for await (const { key, value } of raw.list()) stored.push(key, value);
    }
    assert.ok(get.mock.callCount() > 0);
    for (const { arguments: given } of get.mock.calls) assert.ok(!stored.join().includes(given[0]));
  });

  test(`${framework}: parallel requests of one user all succeed`, async (t) => {
    const visit = await (await start(t, framework)).login("ada");
    const paths = Array.from({ length: 20 }, (_, at) => (at % 2 ? "/me" : "/count"));
    for (const text of await Promise.all(paths.map(visit))) assert.match(text, /^ada/);
  });
}

/** Returns a function that makes a user's next requests, and checks that nothing was lost. */
async function sessionUser({ login }, name) {
  const visit = await login(name);
  let count = 0;
  return async () => {
    assert.equal(await visit("/me"), `${name} ${count}`);
    assert.equal(await visit("/count"), `${name} ${++count}`);
  };
}

/** The same for an application that keeps its logins in Keyv. */
async function keyvUser(t) {
  const logins = new Keyv({ store: new KeyvStore(db, { bucket: unique() }), throwOnErrors: true });
  const app = express().get("/", async (request, response) => {
    const token = request.headers.cookie || `token=${unique()}`;
    const count = ((await logins.get(token)) ?? 0) + 1;
    await logins.set(token, count, DAY_MS);
    response.set("Set-Cookie", token).json(count);
  });
  const server = app.listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const visit = browser(server);
  let count = 0;
  return async () => assert.equal(await visit("/"), String(++count));
}

test("users stay logged in while each node is killed and restarted", async (t) => {
  const users = [await keyvUser(t)];
  for (const framework of Object.keys(FRAMEWORKS)) {
    const application = await start(t, framework);
    for (const name of ["ada", "grace"]) users.push(await sessionUser(application, name));
  }
  const browse = async () => {
    for (let round = 0; round < 5; round += 1) await Promise.all(users.map((next) => next()));
  };
  await browse();
  for (const node of [1, 2, 3]) {
    const duringKill = browse();
    await without(node, () => duringKill.then(browse));
    await browse();
  }
});
