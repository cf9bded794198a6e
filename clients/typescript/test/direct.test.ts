// In Node.js, the client does without `fetch`, unless the program has changed it.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  brotliCompressSync,
  constants,
  deflateRawSync,
  deflateSync,
  gzipSync,
  zstdCompressSync,
} from "node:zlib";
import { Client, InvalidValue } from "starling-client";
import { type Received, type ScriptedAnswer, Servers } from "./support/servers.ts";

const patient = { timeout: "2m", log: {} } as const;
const { BROTLI_PARAM_QUALITY } = constants;
const LIMIT = 64 << 20;
const TOO_LARGE = { name: "InvalidValue", message: /unpacks to more than 64 MiB/ };

interface Scene {
  readonly url: string;
  readonly db: Client;
  readonly servers: Servers;
  readonly requests: Received[];
}

async function serving(
  respond: (request: Received) => ScriptedAnswer,
  run: (scene: Scene) => Promise<void>,
): Promise<void> {
  const requests: Received[] = [];
  const servers = new Servers(undefined, (request) => {
    requests.push(request);
    return respond(request);
  });
  await servers.start(["up"]);
  const [url = ""] = servers.urls;
  try {
    await run({ url, db: new Client(url, patient), servers, requests });
  } finally {
    await servers.stop();
  }
}

const usedFetch = (request?: Received) => request?.headers["sec-fetch-mode"] !== undefined;
const one = () => ({ json: 1 });
const packedAs = (coding: string, body: Buffer) => () => ({
  base64: body.toString("base64"),
  headers: { "content-encoding": coding, etag: '"1"' },
});

test("calls reuse their connections, and open at most 32", () =>
  serving(one, async ({ db, servers, requests }) => {
    for (let call = 0; call < 10; call += 1) await db.json("b").get("a");
    assert.equal(servers.mostOpen, 1);
    await Promise.all(Array.from({ length: 300 }, () => db.json("b").get("a")));
    assert.equal(servers.mostOpen, 32);
    assert.ok(!requests.some(usedFetch));
  }));

test("a replaced fetch gets the requests", (context) =>
  serving(one, async ({ db }) => {
    context.mock.method(globalThis, "fetch", async () => Response.json(2));
    assert.equal(await db.json("b").value("a"), 2);
  }));

test("a request is the same as with fetch", () =>
  serving(
    () => ({ status: 204 }),
    async ({ db, url, requests }) => {
      for (const client of [db, new Client(url, { ...patient, fetch })]) {
        await client.text("b").put("ä b", "größe", { meta: { name: "größe" } });
        await client.request("DELETE", "/ä ö?x=ü", { body: "größe" });
      }
      const views = requests.map(({ method, path, headers, body }) => [
        [method, path, body.toString()],
        ["content-type", "content-length", "starling-meta-name"].map((name) => headers[name]),
      ]);
      assert.deepEqual(views.slice(0, 2), views.slice(2));
    },
  ));

const TEA = Buffer.from("tea");
for (const [coding, body] of [
  ["gzip", gzipSync(TEA)],
  ["deflate", deflateSync(TEA)],
  ["deflate", deflateRawSync(TEA)],
  ["br", brotliCompressSync(TEA)],
  ["zstd", zstdCompressSync(TEA)],
  ["gzip, br", brotliCompressSync(gzipSync(TEA))],
  ["unknown", TEA],
] as const) {
  test(`a value with the encoding ${coding} reads as with fetch`, () =>
    serving(packedAs(coding, body), async ({ db, url }) => {
      for (const client of [db, new Client(url, { ...patient, fetch })]) {
        assert.deepEqual(await client.bytes("b").value("a"), new Uint8Array(TEA));
      }
    }));
}

for (const coding of ["gzip", "br", "zstd"]) {
  test(`a damaged value with the encoding ${coding} is invalid, and no failure of its node`, () =>
    serving(packedAs(coding, Buffer.from("not packed at all")), async ({ db, url, requests }) => {
      for (const client of [db, new Client(url, { ...patient, fetch })]) {
        await assert.rejects(client.text("b").get("a"), InvalidValue);
      }
      assert.equal(requests.length, 2);
    }));
}

for (const [coding, pack] of [
  ["gzip", gzipSync],
  ["deflate", deflateSync],
  ["br", (plain: Buffer) => brotliCompressSync(plain, { params: { [BROTLI_PARAM_QUALITY]: 1 } })],
  ["zstd", zstdCompressSync],
] as const) {
  test(`a value with the encoding ${coding} is unpacked only up to the limit`, () =>
    serving(packedAs(coding, pack(Buffer.alloc(LIMIT + 1))), async ({ db, url, requests }) => {
      for (const client of [db, new Client(url, { ...patient, fetch })]) {
        await assert.rejects(client.bytes("b").get("a"), TOO_LARGE);
        await assert.rejects(client.request("GET", "/v1/kv/b/a"), TOO_LARGE);
      }
      assert.equal(requests.length, 4);
    }));
}

test("a value may unpack to exactly the limit", () =>
  serving(packedAs("gzip", gzipSync(Buffer.alloc(LIMIT))), async ({ db, url }) => {
    for (const client of [db, new Client(url, { ...patient, fetch })]) {
      assert.equal((await client.bytes("b").value("a"))?.length, LIMIT);
    }
  }));

test("the limit holds if fetch hides the encoding, and not for a plain value", async () => {
  const read = (headers: Record<string, string>) => {
    const fetch = async () => new Response(new Uint8Array(LIMIT + 1), { headers });
    return new Client("http://127.0.0.1:1", { ...patient, fetch }).bytes("b").value("a");
  };
  await assert.rejects(read({ etag: '"1"' }), TOO_LARGE);
  const plain = await read({ etag: '"1"', "content-length": String(LIMIT + 1) });
  assert.equal(plain?.length, LIMIT + 1);
});

test("an update does not store bytes that may still be compressed", () =>
  serving(packedAs("lz4", TEA), async ({ db, requests }) => {
    const update = db.bytes("b").update("a", (entry) => {
      entry.value = new Uint8Array(1);
    });
    await assert.rejects(update, /can't tell/);
    assert.equal(requests.length, 1);
  }));

test("a listed value is unpacked only up to the limit", () => {
  const listed = (mebibytes: number) => ({
    key: "a",
    content_encoding: "gzip",
    value: gzipSync(Buffer.alloc(mebibytes << 20)).toString("base64"),
  });
  const page = { json: { keys: [listed(64), listed(65)], next: null } };
  return serving(
    () => page,
    async ({ db }) => {
      const [fitting, large] = await db.bytes("b").page();
      assert.equal(fitting?.value?.length, 64 << 20);
      assert.throws(() => large?.value, /64 MiB/);
    },
  );
});

test("a response that breaks off is repeated, and an abort closes the connection", () => {
  const answers: ScriptedAnswer[] = [{ json: "half of it", fails: "half" }, one()];
  const controller = new AbortController();
  const respond = (): ScriptedAnswer => {
    if (answers.length === 0) controller.abort(new Error("enough"));
    return answers.shift() ?? { fails: "silent" };
  };
  return serving(respond, async ({ db, servers }) => {
    assert.equal(await db.json("b").value("a"), 1);
    await assert.rejects(db.json("b").get("a", { signal: controller.signal }), /enough/);
    while (servers.open > 0) await new Promise((resolve) => setTimeout(resolve, 10));
  });
});
