// Features beyond the behaviours that all clients share.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import {
  Client,
  type ClientOptions,
  Conflict,
  InvalidValue,
  MaybeWritten,
  Refused,
  Siblings,
  SomeFailed,
  StarlingError,
} from "starling-client";
import type { Fetch, FetchInit } from "../dist/world.js";
import { Clock, clientIn, MARK } from "./support/clock.ts";
import { type Received, type Script, type ScriptedAnswer, Servers } from "./support/servers.ts";

interface Scene {
  readonly client: Client;
  readonly clock: Clock;
  readonly servers: Servers;
  /** All requests so far. */
  readonly requests: Received[];
  /** The `fetch` options of each request. */
  readonly sent: FetchInit[];
}

interface Setting {
  readonly nodes?: readonly string[];
  readonly options?: ClientOptions;
}

async function withServers(
  script: Script,
  run: (scene: Scene) => Promise<void>,
  { nodes = ["up"], options = {} }: Setting = {},
): Promise<void> {
  const clock = new Clock();
  const requests: Received[] = [];
  const sent: FetchInit[] = [];
  const servers = new Servers(clock, (request) => {
    requests.push(request);
    return script(request);
  });
  await servers.start(nodes);
  const world = clock.world((url, init) => {
    const { [MARK]: _, ...headers } = init.headers;
    sent.push({ ...init, headers });
    return fetch(url, init);
  });
  try {
    await run({ client: clientIn(world, servers.urls, options), clock, servers, requests, sent });
  } finally {
    await servers.stop();
  }
}

const one: ScriptedAnswer = { status: 200, json: 1, headers: { etag: '"e1"' } };
const unavailable: ScriptedAnswer = {
  status: 503,
  problem: { code: "unavailable", maybe_applied: false },
  headers: { "retry-after": "1" },
};

for (const nodes of [["up"], ["up", "up", "up"]]) {
  test(`at most 32 connections are open to ${nodes.length} nodes, whatever waits`, async () => {
    const run = async ({ client, servers }: Scene) => {
      const numbers = client.json<number>("numbers");
      await Promise.all(Array.from({ length: 300 }, (_, index) => numbers.get(`${index}`)));
      assert.ok(servers.mostOpen <= 32 && servers.mostOpen > 16, `${servers.mostOpen} were open`);
    };
    await withServers(() => one, run, { nodes });
  });
}

test("waits and followers leave the connections to other calls", async () => {
  let held = 0;
  const fetch: Fetch = async (url) => {
    if (!/wait=|changes/.test(url)) return new Response("1", { headers: { etag: '"e1"' } });
    held += 1;
    return new Promise<never>(() => {});
  };
  const numbers = new Client("http://node.invalid", { fetch, timeout: "1m" }).json("numbers");
  const entry = await numbers.get("a");
  const ending = new AbortController();
  const { signal } = ending;
  const waiting = Array.from({ length: 40 }).flatMap(() => [
    numbers.wait(entry, "1m", { signal }),
    numbers.changes("", { signal }).next(),
  ]);
  const ended = Promise.allSettled(waiting);
  try {
    assert.equal(await numbers.value("a", { timeout: "10s" }), 1);
    assert.equal(held, 80);
  } finally {
    ending.abort();
    await ended;
  }
});

test("untrusted certificates are a final error, unless another node is trusted", async () => {
  let asked = 0;
  const fetch: Fetch = async (url) => {
    asked += 1;
    if (url.startsWith("https://good")) return new Response(null, { status: 204 });
    const cause = { code: "UNABLE_TO_VERIFY_LEAF_SIGNATURE", message: "unable to verify" };
    throw new TypeError("fetch failed", { cause });
  };
  const put = (nodes: string) => new Client(nodes, { fetch, log: {} }).json("b").put("a", 1);
  await assert.rejects(put("https://a.invalid,https://b.invalid"), {
    name: "Refused",
    message: /unable to verify.*NODE_EXTRA_CA_CERTS/,
    maybeApplied: false,
  });
  assert.equal(asked, 2);
  await put("https://a.invalid,https://good.invalid");
});

test("reads cost browsers no preflight, and writes are named in the nodes' logs", async () => {
  const run = async ({ client, sent, requests }: Scene) => {
    const numbers = client.json<number>("numbers");
    await numbers.get("a");
    await numbers.page();
    assert.deepEqual(
      sent.map(({ method, headers }) => [method, headers]),
      [
        ["GET", {}],
        ["GET", {}],
      ],
    );
    await numbers.delete("a");
    const headers = requests.at(-1)?.headers;
    assert.equal(headers?.["starling-request-id"], headers?.["idempotency-key"]);
  };
  const script = ({ method, path }: Received) => {
    if (method === "DELETE") return { status: 204 };
    return path.startsWith("/v1/keys/") ? { status: 200, json: { keys: [], next: null } } : one;
  };
  await withServers(script, run);
});

test("a call that waits for a connection holds nothing against a node", async () => {
  const warnings: string[] = [];
  const run = async ({ client, clock }: Scene) => {
    const numbers = client.json<number>("numbers", { timeout: "300ms" });
    const calls = Array.from({ length: 40 }, (_, index) => numbers.get(`${index}`));
    const outcomes = await Promise.allSettled(calls);
    assert.ok(outcomes.every(({ status }) => status === "rejected"));
    assert.ok(clock.now() <= 300);
    // All of them fail at the same time, and count once.
    assert.equal(warnings.length, 1, warnings.join("\n"));
  };
  const log = { warn: (message: string) => warnings.push(message) };
  await withServers(() => ({ fails: "silent" }), run, { options: { log } });
});

test("a cancelled read throws the reason, and a cancelled write is in doubt", async () => {
  const run = async ({ client, clock }: Scene) => {
    const numbers = client.json<number>("numbers");
    const cancelledSoon = () => {
      const controller = new AbortController();
      clock.schedule(() => controller.abort(new Error("enough")), 10);
      return { signal: controller.signal };
    };
    await assert.rejects(numbers.get("a", cancelledSoon()), { message: "enough" });
    const write = numbers.put("a", 1, cancelledSoon());
    await assert.rejects(write, (error: unknown) => {
      assert.ok(error instanceof MaybeWritten && error.maybeApplied && error.requestId);
      assert.match(error.message, /^put numbers\/a was cancelled/);
      return true;
    });
    const signal = AbortSignal.abort(new Error("before"));
    await assert.rejects(numbers.put("a", 1, { signal }), { message: "before" });
  };
  await withServers(() => ({ fails: "silent" }), run);
});

test("one signal serves many calls with one listener, and keeps none", async () => {
  const controller = new AbortController();
  const { signal } = controller;
  const listeners = () => getEventListeners(signal, "abort").length;
  const counts = new Set<number>();
  let isSilent = false;
  const script = (): ScriptedAnswer => {
    counts.add(listeners());
    return isSilent ? { fails: "silent" } : one;
  };
  const run = async ({ client }: Scene) => {
    const numbers = client.json<number>("numbers");
    const get = (key: number) => numbers.get(`${key}`, { signal });
    const keys = Array.from({ length: 50 }, (_, key) => key);
    await Promise.all(keys.map(get));
    assert.equal(listeners(), 0);
    isSilent = true;
    const calls = Promise.allSettled(keys.map(get));
    setImmediate(() => controller.abort(new Error("enough")));
    for (const outcome of await calls) {
      assert.ok(outcome.status === "rejected" && outcome.reason.message === "enough");
    }
    assert.deepEqual([...counts], [1]);
    assert.equal(listeners(), 0);
  };
  await withServers(script, run);
});

test("nodes that are paused or back are logged, without values and tokens", async () => {
  const lines: string[] = [];
  const add = (level: string) => (message: string) => lines.push(`${level} ${message}`);
  const options = {
    token: "hidden",
    log: { warn: add("warn"), info: add("info"), debug: add("debug") },
  };
  let isUp = false;
  const run = async ({ client, clock, servers }: Scene) => {
    const texts = client.text("texts");
    await texts.put("a", "hidden");
    isUp = true;
    await clock.pass(1_000);
    await texts.put("a", "hidden");
    await texts.put("a", "hidden");
    const [down = ""] = servers.urls;
    assert.deepEqual(lines, [
      `warn starling: ${down} is paused for 1 s: other side closed`,
      `debug starling: put texts/a is tried again; ${down}: other side closed`,
      `info starling: ${down} is back`,
    ]);
  };
  const script = ({ node }: Received): ScriptedAnswer =>
    node === 1 && !isUp ? { fails: "cut" } : { status: 204 };
  await withServers(script, run, { nodes: ["up", "up"], options });
});

test("the time of an update's function is its own, and it can delete the key", async () => {
  const run = async ({ client, clock, requests }: Scene) => {
    const numbers = client.json<number>("numbers", { default: 0 });
    const entry = await numbers.update("a", async (number) => {
      await clock.pass(60_000);
      number.delete();
    });
    assert.deepEqual([entry.exists, entry.value, entry.siblings], [false, 0, []]);
    assert.equal(requests.at(-1)?.method, "DELETE");
    assert.equal(requests.at(-1)?.headers["if-match"], '"e1"');
  };
  await withServers(({ method }) => (method === "GET" ? one : { status: 204 }), run);
});

test("the value of a key is false where the key is missing", async () => {
  const missing: ScriptedAnswer = { status: 404, problem: { code: "not-found" } };
  const version = (value: number) => ({ deleted: false, value: btoa(String(value)) });
  const both: ScriptedAnswer = { status: 300, json: { siblings: [version(1), version(2)] } };
  const run = async ({ client }: Scene) => {
    const sessions = client.json<number>("sessions");
    assert.equal(await sessions.value("one"), 1);
    assert.equal(await sessions.value("missing"), undefined);
    await assert.rejects(sessions.value("both"), Siblings);
    const counts = client.json<number>("counts", { default: 0, merge: Math.max });
    assert.equal(await counts.value("missing"), 0);
    assert.equal(await counts.value("both"), 2);
  };
  const script = ({ path }: Received) => {
    if (path.endsWith("/one")) return one;
    return path.endsWith("/both") ? both : missing;
  };
  await withServers(script, run);
});

test("each missing key has a default of its own, whatever became of others", async () => {
  const run = async ({ client, requests }: Scene) => {
    const flags = client.bytes("flags", { default: new Uint8Array(2) });
    for (const key of ["a", "b"]) {
      await flags.update(key, ({ value }) => {
        value[0] = (value[0] ?? 0) + 1;
      });
    }
    const written = requests.filter(({ method }) => method === "PUT").map(({ body }) => [...body]);
    assert.deepEqual(written, [
      [1, 0],
      [1, 0],
    ]);
  };
  const missing = { status: 404, problem: { code: "not-found" } };
  await withServers(({ method }) => (method === "GET" ? missing : { status: 204 }), run);
});

test("an update may return what is in the value already, and nothing else", async () => {
  interface Order {
    state: string;
    lines: { count: number }[];
  }
  const script = ({ method, path }: Received): ScriptedAnswer => {
    assert.equal(method, "GET", "nothing is written");
    const headers = { etag: '"e1"' };
    if (path.endsWith("/bytes")) return { status: 200, base64: "AQI=", headers };
    return { status: 200, json: { state: "paid", lines: [{ count: 2 }] }, headers };
  };
  const run = async ({ client }: Scene) => {
    const orders = client.json<Order>("orders");
    const repeated: ((value: Order) => unknown)[] = [
      (value) => Object.assign(value, { state: "paid" }),
      (value) => {
        value.state = "paid";
        return value.state;
      },
      (value) => {
        value.lines = [{ count: 2 }];
        return value.lines;
      },
      (value) => value.lines.map((line) => Object.assign(line, { count: 2 }))[0],
      async ({ lines }) => lines[0]?.count,
    ];
    for (const change of repeated) {
      const { value } = await orders.update("1", (order) => change(order.value as Order));
      assert.deepEqual(value, { state: "paid", lines: [{ count: 2 }] }, String(change));
    }
    const mistaken: ((value: Order) => unknown)[] = [
      (value) => ({ ...value }),
      (value) => [...value.lines],
      (value) => (value.lines[0]?.count ?? 0) + 1,
      () => "state",
      () => null,
    ];
    for (const change of mistaken) {
      const update = orders.update("1", (order) => change(order.value as Order));
      const expected = { name: "TypeError", message: /orders\/1 returned something/ };
      await assert.rejects(update, expected, String(change));
    }
    const files = client.bytes("files", { default: new Uint8Array() });
    await files.update("bytes", ({ value }) => value.fill(2, 1));
    await files.update("bytes", ({ value }) => value[1]);
    await assert.rejects(
      files.update("bytes", ({ value }) => value.length + 1),
      TypeError,
    );
  };
  await withServers(script, run);
});

test("an update that always loses its race ends with its time", async () => {
  const lost = { status: 412, problem: { code: "precondition-failed", maybe_applied: false } };
  const run = async ({ client, clock }: Scene) => {
    const update = client.json<number>("numbers").update("a", (number) => {
      number.value = 2;
    });
    await assert.rejects(update, { name: "Unavailable", message: /Other writers were faster/ });
    assert.ok(clock.now() <= 5_000);
  };
  await withServers(({ method }) => (method === "GET" ? one : lost), run);
});

test("an update needs the ETag that a proxy may have removed", async () => {
  const run = async ({ client, requests }: Scene) => {
    const update = client.json("numbers", { default: 0 }).update("a", (number) => number.value++);
    await assert.rejects(update, { name: "Refused", message: /without its ETag/ });
    assert.equal(requests.length, 1);
  };
  await withServers(() => ({ status: 200, json: 1 }), run);
});

test("a token may come from a file as it is, but has no gaps", async () => {
  const run = async ({ requests, servers }: Scene) => {
    for (const token of ["secret\n", "\ufeffsecret\r\n", Buffer.from("secret\n") as never]) {
      await new Client(servers.urls, { token }).json("numbers").get("a");
      assert.equal(requests.at(-1)?.headers.authorization, "Bearer secret");
    }
    for (const token of ["", "\n", "one\ntwo", "é"]) {
      assert.throws(() => new Client(servers.urls, { token }), TypeError, JSON.stringify(token));
    }
  };
  await withServers(() => one, run);
});

test("a POST is not sent again once a node may have got it", async () => {
  const run = async ({ client, requests }: Scene) => {
    await assert.rejects(client.request("POST", "/v1/tokens", { json: {} }), {
      name: "MaybeWritten",
    });
    assert.equal(requests.length, 1);
    assert.equal(requests[0]?.path, "/v1/tokens");
  };
  await withServers(() => ({ fails: "cut" }), run, { nodes: ["down", "up", "up"] });
});

test("unknown and invalid arguments are rejected", async () => {
  const run = async ({ client, requests }: Scene) => {
    const numbers = client.json<number>("numbers");
    const refused: (() => unknown)[] = [
      () => client.json("a/b"),
      () => client.json("numbers", { dfault: 0 } as never),
      () => client.json("numbers", { default: Number.NaN }),
      () => client.request("GET", "v1/cluster"),
      () => client.request("GET", "/v1/cluster", { json: 1 }),
      () => numbers.put("a", 1, { replace: {} } as never),
      () => numbers.put("a", 1, { replaces: undefined } as never),
      () => numbers.put("a", 1, { replaces: null } as never),
      () => numbers.put("a", 1, { replaces: 1 } as never),
      () => numbers.get("a", { timeout: 5 } as never),
      () => numbers.getMany("abc"),
      () => Array.fromAsync(numbers.list("", { limit: 5 } as never)),
      () => numbers.put("a", Number.NaN),
    ];
    for (const call of refused) await assert.rejects(async () => call(), TypeError, String(call));
    assert.deepEqual(requests, []);
  };
  await withServers(() => one, run);
});

test("an option that is undefined counts as left out", async () => {
  const run = async ({ client, requests }: Scene) => {
    const defaults = { timeout: undefined, consistency: undefined };
    const call = { ...defaults, signal: undefined };
    const bucket = { ...defaults, merge: undefined, ttl: undefined };
    const numbers = client.json<number>("numbers", bucket);
    await numbers.put("a", 1, { ...call, ttl: undefined });
    await numbers.delete("a", call);
    const list = { ...call, start: undefined, end: undefined, reverse: undefined };
    await numbers.page("", { ...list, limit: undefined, cursor: undefined });
    const request = { json: undefined, body: undefined, headers: undefined };
    await client.request("GET", "/v1/cluster", { ...request, timeout: undefined });
    // This happens when several calls share an options object.
    await numbers.get("a", { ttl: undefined } as never);
    assert.ok(
      requests.every(({ headers }) => !("if-match" in headers || "if-none-match" in headers)),
    );
    const sent = requests.map(({ query }) => Object.keys(query).join(" "));
    assert.deepEqual(sent, ["timeout", "timeout", "values timeout", "", "timeout"]);
  };
  const script = ({ method, path }: Received) => {
    if (method !== "GET") return { status: 204 };
    return path.startsWith("/v1/keys/") ? { status: 200, json: { keys: [], next: null } } : one;
  };
  await withServers(script, run);
});

test("wrong arguments are told with what is right", async () => {
  const run = async ({ client, requests }: Scene) => {
    const numbers = client.json<number>("numbers");
    const key = /^a key is a text or a Uint8Array, not undefined$/;
    const ttl = /^ttl is a time such as "30m", or "none", not 5$/;
    const wrong: [() => unknown, RegExp][] = [
      [() => numbers.get(undefined as never), key],
      [() => numbers.put(undefined as never, 1), key],
      [() => numbers.delete(undefined as never), key],
      [() => numbers.update(undefined as never, () => {}), key],
      [() => numbers.getMany([undefined as never]), key],
      [() => numbers.page(5 as never), /^a key is a text or a Uint8Array, not number$/],
      [() => numbers.put("a", 1, { ttl: 5 } as never), ttl],
      [() => numbers.putMany([["a", 1]], { ttl: 5 } as never), ttl],
      [() => numbers.touch("a", 5 as never), ttl],
      [() => numbers.touch("a", undefined as never), /^ttl is a time such as .*, not undefined$/],
      [() => client.json("numbers", { ttl: 5 } as never), ttl],
      [() => numbers.get("a", { consistency: 2 } as never), /^consistency is a level such as/],
      [() => numbers.page("", { cursor: {} } as never), /^cursor is the `next` of a page/],
      [() => numbers.get("a", { signal: new AbortController() } as never), /^signal is the/],
      [
        () => numbers.get("a", "5s" as never),
        /^get takes options as \{ timeout, .* \}, not string$/,
      ],
      [() => new Client(undefined as never), /^undefined is not a node's address/],
    ];
    for (const [call, message] of wrong) {
      await assert.rejects(async () => call(), { name: "TypeError", message }, String(call));
    }
    assert.deepEqual(requests, []);
  };
  await withServers(() => one, run);
});

test("a write answered beside another value can't be replaced by what it returned", async () => {
  const run = async ({ client, requests }: Scene) => {
    const numbers = client.json<number>("numbers");
    const written = await numbers.put("a", 1);
    await assert.rejects(numbers.put("a", 2, { replaces: written }), Conflict);
    assert.equal(requests.length, 1);
  };
  await withServers(() => ({ status: 204, headers: { "starling-siblings": "2" } }), run);
});

test("a list goes on behind keys that can't be read", async () => {
  const version = { deleted: false, value: btoa("1") };
  const keys = [
    { key: "a", etag: '"e1"', versions: [version, { deleted: false, value: btoa("2") }] },
    { key: "b", etag: '"e2"', value: btoa("no JSON") },
    { key: "c", etag: 'W/"e3"', value: btoa("3") },
  ];
  const run = async ({ client }: Scene) => {
    const [a, b, c] = await Array.fromAsync(client.json<number>("numbers").list());
    assert.deepEqual(a?.siblings, [1, 2]);
    assert.throws(() => a?.value, Siblings);
    assert.throws(
      () => b?.value,
      (error) => {
        assert.ok(error instanceof InvalidValue && error instanceof StarlingError);
        assert.match(error.message, /^numbers\/b can't be read/);
        assert.deepEqual([error.key, Buffer.from(error.data).toString()], ["b", "no JSON"]);
        return true;
      },
    );
    assert.deepEqual([c?.value, c?.etag], [3, '"e3"']);
  };
  await withServers(() => ({ status: 200, json: { keys, next: null } }), run);
});

test("a page in place of an answer is told as such", async () => {
  const run = async ({ client }: Scene) => {
    const numbers = client.json<number>("numbers");
    for (const call of [numbers.page(), numbers.getMany(["a"])]) {
      await assert.rejects(call, (error: Error) => /is not from a node/.test(error.message));
    }
    await assert.rejects(numbers.get("a"), { name: "InvalidValue", message: /it is not JSON/ });
  };
  await withServers(() => ({ status: 200, text: "<!doctype html>" }), run);
});

test("a plain-text error is quoted in one line", async () => {
  const texts: [string, RegExp][] = [
    [
      "This port speaks TLS: begin the address with https://\n",
      /: 400 "This port speaks TLS: begin the address with https:\/\/", which/,
    ],
    ["\u001b[31mno\r\n\r\n\u0000 upstream\u202e", /: 400 "\[31mno upstream", which/],
    ["é".repeat(100_000), /: 400 "é{200}…", which/],
    ["", /: 400, which is not from a node/],
    ["<html>400</html>", /: 400, which is not from a node/],
  ];
  for (const [text, message] of texts) {
    const run = async ({ client }: Scene) => {
      const numbers = client.json<number>("numbers");
      const calls = [
        () => numbers.get("a"),
        () => numbers.put("a", 1),
        () => numbers.page(),
        () => numbers.getMany(["a"]),
      ];
      for (const call of calls) await assert.rejects(call, { message });
    };
    await withServers(() => ({ status: 400, text }), run);
  }
  const page = {
    status: 400,
    text: "body { color: red }",
    headers: { "content-type": "text/css" },
  };
  await withServers(
    () => page,
    ({ client }) => assert.rejects(client.text("texts").get("a"), /is not from a node/),
  );
});

test("many keys go in requests of 1,000 keys and 16 MiB", async () => {
  const run = async ({ client, requests }: Scene) => {
    await client.json<number>("numbers").putMany(new Map(numbered(2_001)));
    assert.deepEqual(requests.map(sizeOf), [1_000, 1_000, 1]);
    requests.length = 0;
    const large = new Uint8Array(5 * 1024 * 1024);
    await client.bytes("files").putMany(numbered(4).map(([key]) => [key, large]));
    assert.deepEqual(requests.map(sizeOf), [2, 2]);
  };
  await withServers(done, run);
});

test("once no key of a request could be written, those that follow are not tried", async () => {
  const run = async ({ client, requests }: Scene) => {
    const write = client.json<number>("numbers").putMany(numbered(5_000), { timeout: "1s" });
    await assert.rejects(write, (error: unknown) => {
      assert.ok(error instanceof SomeFailed);
      assert.equal(error.keys.length, 5_000);
      assert.equal(error.maybeApplied, false);
      return true;
    });
    assert.equal(requests.length, 1);
  };
  await withServers(() => unavailable, run);
});

test("getMany returns what it could read with the error", async () => {
  const results = [
    { status: 200, key: "a", value: btoa("1"), etag: '"e1"' },
    { status: 400, code: "invalid-key", detail: "too long", maybe_applied: false },
  ];
  const run = async ({ client }: Scene) => {
    const read = client.json<number>("numbers").getMany(["a", "b"]);
    await assert.rejects(read, (error: unknown) => {
      assert.ok(error instanceof SomeFailed);
      assert.deepEqual(
        error.done.map(({ key, value }) => [key, value]),
        [["a", 1]],
      );
      assert.ok(error.errors.get("b") instanceof Refused);
      return true;
    });
  };
  await withServers(() => ({ status: 200, json: { failed: 1, results } }), run);
});

function numbered(count: number): [string, number][] {
  return Array.from({ length: count }, (_, index) => [`${index}`, index]);
}

function sizeOf({ body }: Received): number {
  return (JSON.parse(body.toString()) as { operations: unknown[] }).operations.length;
}

/** Says that all writes of a batch are done. */
function done(request: Received): ScriptedAnswer {
  const results = Array.from({ length: sizeOf(request) }, () => ({ status: 204, siblings: 1 }));
  return { status: 200, json: { failed: 0, results } };
}
