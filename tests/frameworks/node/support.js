// The cluster, and helpers that call stores.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { Client } from "starling";

export const { NODES, REPOSITORY } = process.env;
export const DAY_MS = 86_400_000;
export const run = promisify(execFile);
export const unique = () => crypto.randomUUID();

/** A client that is patient enough for a busy machine. */
export const client = (options) => new Client(NODES, { timeout: "30s", log: {}, ...options });
export const db = client();

/** Calls a method that takes a callback. */
export const call = (object, method, ...parameters) =>
  promisify(object[method]).apply(object, parameters);

/** Kills a node, runs `work`, and restarts the node. */
export async function without(node, work) {
  const cluster = (command) => run(`${REPOSITORY}/scripts/cluster.sh`, [command, String(node)]);
  await cluster("kill");
  try {
    await work();
  } finally {
    await cluster("restart");
  }
}

/** A client that runs `action` once, before its first request that matches, such as `/^PUT .*live/`. */
export function interrupted(pattern, action) {
  let isDone = false;
  return client({
    async fetch(url, init) {
      if (!isDone && pattern.test(`${init.method} ${url}`)) {
        isDone = true;
        await action();
      }
      return fetch(url, init);
    },
  });
}

/** A client, and the methods of its requests about keys. */
export function counted() {
  const requests = [];
  const nodes = client({
    fetch(url, init) {
      if (/\/v1\/(kv|batch)/.test(url)) requests.push(init.method);
      return fetch(url, init);
    },
  });
  return { nodes, requests };
}

/** Fails a request so that the client can't know whether it has arrived. */
export function lose() {
  throw new Error("the connection was reset");
}

/** Returns a function that requests a path, and keeps the cookie as a browser does. */
export function browser(server, cookie = "") {
  const visit = async (path) => {
    const response = await fetch(`http://127.0.0.1:${server.address().port}${path}`, {
      headers: { cookie },
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${response.status} ${text}`);
    cookie = response.headers.get("Set-Cookie")?.split(";")[0] ?? cookie;
    return text;
  };
  return Object.assign(visit, { copy: () => browser(server, cookie) });
}
