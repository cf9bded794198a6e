// The examples of docs/express.md run as printed, except for their addresses.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { test } from "node:test";
import { browser, db, NODES, REPOSITORY, run, unique } from "./support.js";

process.env.SESSION_SECRET = unique();
const page = await readFile(`${REPOSITORY}/docs/express.md`, "utf8");
const [express, fastify, keyv] = Array.from(page.matchAll(/^```js\n(.*?)^```$/gms), ([, text]) =>
  text.replace(/http:\/\/localhost:7070[^"]*/, NODES),
);
const SERVERS = {
  express: express.replace("app.listen(3000)", 'export default app.listen(0, "127.0.0.1")'),
  fastify: `${fastify.replace("3000", '0, host: "127.0.0.1"')} export default app.server;`,
};

for (const [name, text] of Object.entries(SERVERS)) {
  test(`the example for ${name} keeps a session`, async (t) => {
    await writeFile(`example-${name}.js`, text);
    const { default: server } = await import(`./example-${name}.js`);
    t.after(() => server.close());
    if (!server.listening) await once(server, "listening");
    const visit = browser(server);
    const first = await visit("/");
    assert.equal(await visit("/"), first);
    const stored = await Array.fromAsync(db.json("express-sessions").list("live/"));
    assert.ok(stored.some(({ value }) => value.since === JSON.parse(first).since));
  });
}

for (const name of ["keyv", "keyv6"]) {
  test(`the example for Keyv works with ${name}`, async () => {
    await writeFile("example-keyv.js", keyv.replace('"keyv"', `"${name}"`));
    assert.equal((await run("node", ["example-keyv.js"])).stdout, "3\n");
  });
}

test("CommonJS can require all entry points", async () => {
  const program = `const db = new (require("starling").Client)(process.env.NODES);
    new (require("starling/keyv").KeyvStore)(db);
    new (require("starling/express-session").SessionStore)(db).get("none", console.log);`;
  await writeFile("example.cjs", program);
  assert.equal((await run("node", ["example.cjs"])).stdout, "null null\n");
});

test("require and import give the same classes", async () => {
  const program = `import("starling").then(({ Client }) => console.log(Client === require("starling").Client));`;
  await writeFile("example.cjs", program);
  assert.equal((await run("node", ["example.cjs"])).stdout, "true\n");
});

test("Jest runs the client and the stores in a CommonJS project, without configuration", async () => {
  await mkdir("commonjs", { recursive: true });
  await writeFile("commonjs/package.json", "{}");
  const program = `const { Client } = require("starling");
    const { SessionStore } = require("starling/express-session");
    const { KeyvStore } = require("starling/keyv");
    test("works", async () => {
      const db = new Client(process.env.NODES, { timeout: "30s" });
      await db.json("jest").put("a", { list: [1] });
      await db.json("jest").update("a", (entry) => void entry.value.list.push(2));
      await db.bytes("jest").put("b", Buffer.from("b"));
      expect((await db.bytes("jest").value("b")).length).toBe(1);
      expect(await db.json("jest").value("a")).toEqual({ list: [1, 2] });
      expect(await new KeyvStore(db).set("jest", { a: 1 })).toBe(true);
      await new Promise((done) => new SessionStore(db).get("none", done));
    }, 60_000);
    test("uses the proxy of fetch", async () => {
      const http = require("node:http");
      const proxy = http.createServer((_, response) => response.end("proxy"));
      await new Promise((done) => proxy.listen(0, "127.0.0.1", done));
      const restore = http.setGlobalProxyFromEnv({ HTTP_PROXY: "http://127.0.0.1:" + proxy.address().port });
      try {
        expect(await new Client(process.env.NODES, { timeout: "30s" }).text("jest").value("c")).toBe("proxy");
      } finally {
        restore();
        proxy.close();
      }
    }, 60_000);`;
  await writeFile("commonjs/example.test.js", program);
  await run("../node_modules/.bin/jest", [], { cwd: "commonjs" });
});

test("TypeScript finds the types with the module commonjs", async () => {
  const lines = ["", "/keyv", "/express-session"].map((path) => `export * from "starling${path}";`);
  await writeFile("example.ts", lines.join("\n"));
  const options = "--noEmit --strict --skipLibCheck --module commonjs";
  await run("node", ["node_modules/typescript/bin/tsc", ...options.split(" "), "example.ts"]);
});
