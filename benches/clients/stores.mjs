// The processor time of Keyv's reads and of whole Express requests, with Starling and with Redis. `run.sh` starts it.

import { fork } from "node:child_process";
import { once } from "node:events";
import KeyvRedis from "@keyv/redis";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import Keyv from "keyv";
import { createClient } from "redis";
import { SessionStore } from "starling/express-session";
import { KeyvStore } from "starling/keyv";

const { NODES, REDIS } = process.env;
const WARM_ROUNDS = 8;
const ROUNDS = 15;
const CALLS = 480;

const usedMicroseconds = () => process.cpuUsage().user + process.cpuUsage().system;
const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];

/** A side has `call(worker)`, and `used()` for its processor time so far. */
async function measure({ call, used }, workers) {
  const before = await used();
  const work = async (_, worker) => {
    for (let done = 0; done < CALLS / workers; done += 1) await call(worker);
  };
  await Promise.all(Array.from({ length: workers }, work));
  return ((await used()) - before) / CALLS;
}

async function compare(name, ours, redis) {
  for (const workers of [1, 16]) {
    const pairs = [];
    for (let round = -WARM_ROUNDS; round < ROUNDS; round += 1) {
      const pair = [await measure(ours, workers), await measure(redis, workers)];
      if (round >= 0) pairs.push(pair);
    }
    const time = (side) => median(pairs.map((pair) => pair[side])).toFixed(0).padStart(5);
    const ratio = median(pairs.map(([one, other]) => one / other)).toFixed(2);
    const title = `${name}, ${workers} at once`.padEnd(28);
    console.log(`${title} Starling ${time(0)} µs   Redis ${time(1)} µs   ${ratio} times`);
  }
}

async function cacheIn(store) {
  const keyv = new Keyv({ store, throwOnErrors: true });
  for (let key = 0; key < 16; key += 1) await keyv.set(`page-${key}`, { text: "x".repeat(500) });
  return { call: async (key) => (await keyv.get(`page-${key}`)).text, used: usedMicroseconds };
}

/** The application has its own process, so that the visitors' time does not count. */
async function applicationWith(kind) {
  const child = fork(import.meta.filename, [kind]);
  const [port] = await once(child, "message");
  const cookies = [];
  const call = async (user) => {
    const response = await fetch(`http://127.0.0.1:${port}`, { headers: { cookie: cookies[user] ?? "" } });
    if ((await response.text()) !== "ada") throw new Error(`the application responds ${response.status}`);
    cookies[user] ??= response.headers.get("set-cookie").split(";")[0];
  };
  const used = async () => child.send("used") && (await once(child, "message"))[0];
  return { call, used };
}

async function serve(kind) {
  const store =
    kind === "redis"
      ? new RedisStore({ client: await createClient({ url: REDIS }).connect() })
      : new SessionStore(NODES);
  const app = express();
  app.use(session({ store, secret: "bench", resave: false, saveUninitialized: false }));
  app.get("/", (request, response) => {
    request.session.user ??= "ada";
    response.send(request.session.user);
  });
  const server = app.listen(0, "127.0.0.1", () => process.send(server.address().port));
  process.on("message", () => process.send(usedMicroseconds()));
  process.on("disconnect", () => process.exit());
}

if (process.argv[2]) await serve(process.argv[2]);
else {
  await compare("Keyv get", await cacheIn(new KeyvStore(NODES)), await cacheIn(new KeyvRedis(REDIS)));
  await compare("Express request", await applicationWith("starling"), await applicationWith("redis"));
  process.exit();
}
