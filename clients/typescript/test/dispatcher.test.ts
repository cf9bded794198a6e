// In Node.js, the client uses `fetch` if the program has configured the global dispatcher, and `node:http` otherwise.
// Each case has its own process, because a dispatcher can't be unset.

import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "./support/cluster.ts";
import { PACKAGE } from "./support/project.ts";
import { Servers } from "./support/servers.ts";

const UNDICI = `const { Agent, Pool, getGlobalDispatcher, setGlobalDispatcher } = await import("undici");`;
const BUILT_IN = `await (await fetch(node)).text(); const name = Symbol.for("undici.globalDispatcher.2");`;
const INTERCEPTOR = "(next) => (options, handler) => next(options, handler)";

/** Runs `setup` between two calls of one client. Returns how the second call has reached the node. */
async function routeAfter(setup: string, variables: object = {}): Promise<string> {
  let route = "";
  const servers = new Servers(undefined, ({ node, headers }) => {
    if (node === 2) route = "proxy";
    else route = headers["sec-fetch-mode"] ? "fetch" : "http";
    return { json: 1 };
  });
  await servers.start(["up", "up"]);
  const [node, proxy] = servers.urls;
  const program = `
    import { Client } from "starling-client";
    const node = process.argv[1];
    const bucket = new Client(node, { timeout: "1m" }).json("b");
    await bucket.get("a");
    ${setup}
    await bucket.get("a");`;
  const options = { cwd: PACKAGE, env: { HTTP_PROXY: proxy, ...variables } };
  try {
    await run(process.execPath, ["--input-type=module", "--eval", program, String(node)], options);
    return route;
  } finally {
    await servers.stop();
  }
}

for (const [name, setup] of Object.entries({
  "by default": "",
  "after a call of fetch": BUILT_IN,
  "after an import of undici": UNDICI,
  "after a proxy is turned off again": `const restore = http.setGlobalProxyFromEnv(); await bucket.get("a"); restore();`,
})) {
  test(`the client uses node:http ${name}`, async () => {
    assert.equal(await routeAfter(setup), "http");
  });
}

for (const [name, setup] of Object.entries({
  "an interceptor on the built-in dispatcher": `${BUILT_IN} globalThis[name] = globalThis[name].compose(${INTERCEPTOR});`,
  "an interceptor of undici": `${UNDICI} setGlobalDispatcher(getGlobalDispatcher().compose(${INTERCEPTOR}));`,
  "an agent with options for connections": `${UNDICI} setGlobalDispatcher(new Agent({ connect: { timeout: 60_000 } }));`,
  "an agent with other options": `${UNDICI} setGlobalDispatcher(new Agent({ connections: 2 }));`,
  "an agent with a limit of origins": `${UNDICI} setGlobalDispatcher(new Agent({ maxOrigins: 2 }));`,
  "an agent with a factory": `${UNDICI} setGlobalDispatcher(new Agent({ factory: (origin) => new Pool(origin) }));`,
  "an agent with a listener": `${UNDICI} setGlobalDispatcher(new Agent().on("connect", () => {}));`,
  "a subclass that is also named Agent": `${UNDICI} const Base = Agent; setGlobalDispatcher(new (class Agent extends Base {})());`,
  "a dispatcher that is patched in place": `${BUILT_IN} await bucket.get("a");
    const agent = globalThis[name];
    agent.dispatch = agent.dispatch.bind(agent);`,
  "a dispatcher without a prototype": `${UNDICI} const agent = new Agent();
    setGlobalDispatcher({ __proto__: null, dispatch: agent.dispatch.bind(agent) });`,
})) {
  test(`the client uses fetch with ${name}`, async () => {
    assert.equal(await routeAfter(setup), "fetch");
  });
}

test("the client uses the proxy of NODE_USE_ENV_PROXY", async () => {
  assert.equal(await routeAfter("", { NODE_USE_ENV_PROXY: "1" }), "proxy");
});

test("the client uses the proxy of setGlobalProxyFromEnv", async () => {
  assert.equal(await routeAfter("http.setGlobalProxyFromEnv();"), "proxy");
});

test("the client uses a proxy that is set after the global object is frozen", async () => {
  assert.equal(
    await routeAfter("Object.freeze(globalThis); http.setGlobalProxyFromEnv();"),
    "proxy",
  );
});
