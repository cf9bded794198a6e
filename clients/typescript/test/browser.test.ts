// Browsers send six requests to a host at a time, and have the others wait.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Fetch, Locks, World } from "../dist/world.js";
import { Clock, clientIn } from "./support/clock.ts";

const NODE = "http://localhost:7070";
const MOST = 6;

/** The locks that all tabs share. */
class SharedLocks implements Locks {
  private readonly held = new Map<string, Promise<unknown>>();

  async request(...[name, options, hold]: Parameters<Locks["request"]>): Promise<unknown> {
    while (this.held.has(name)) {
      if (options.ifAvailable) return hold(null);
      await this.held.get(name);
      options.signal?.throwIfAborted();
    }
    const end = Promise.resolve(hold(name));
    this.held.set(name, end);
    await end;
    return this.held.delete(name);
  }
}

/** A browser before a node that needs a second for each request, and holds a wait for 15 s. */
class Browser {
  /** How many requests have reached the node. */
  requests = 0;
  readonly locks = new SharedLocks();
  private busy = 0;
  private readonly waiting = new Set<() => void>();
  private readonly clock: Clock;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** The world of a page. Not all pages have locks. */
  world(locks?: Locks): World {
    const browser = { origin: "http://localhost:3000", locks };
    return { ...this.clock.world(), fetch: this.fetch, browser };
  }

  private readonly fetch: Fetch = (url, { signal }) =>
    new Promise((resolve, reject) => {
      const send = () => {
        this.requests += 1;
        this.busy += 1;
        const end = () => {
          this.busy -= 1;
          this.sendNext();
        };
        const forget = this.clock.schedule(
          () => {
            end();
            const arrayBuffer = async () => new ArrayBuffer(0);
            resolve({ status: 204, headers: new Headers(), arrayBuffer });
          },
          url.includes("wait=") ? 15_000 : 1_000,
        );
        signal.onabort = () => {
          forget();
          end();
          reject(signal.reason);
        };
      };
      signal.onabort = () => {
        this.waiting.delete(send);
        reject(signal.reason);
      };
      this.waiting.add(send);
      this.sendNext();
    });

  private sendNext(): void {
    const [send] = this.waiting;
    if (!send || this.busy === MOST) return;
    this.waiting.delete(send);
    send();
  }
}

test("24 writes at once to a slow node are 24 requests, and all succeed", async () => {
  const clock = new Clock();
  const browser = new Browser(clock);
  const jobs = clientIn(browser.world(), NODE).json<number>("jobs");
  await Promise.all(Array.from({ length: 24 }, (_, job) => jobs.put(`${job}`, job)));
  assert.equal(browser.requests, 24);
  assert.ok(clock.now() < 4_100, `${clock.now()} ms`);
});

test("nodes behind one host share its connections", async () => {
  const browser = new Browser(new Clock());
  const nodes = [`${NODE}/a`, `${NODE}/b`, `${NODE}/c`];
  const jobs = clientIn(browser.world(), nodes).json<number>("jobs");
  await Promise.all(Array.from({ length: 24 }, (_, job) => jobs.put(`${job}`, job)));
  assert.equal(browser.requests, 24);
});

test("tabs share the connections", async () => {
  const browser = new Browser(new Clock());
  const tabs = Array.from({ length: 4 }, () => clientIn(browser.world(browser.locks), NODE));
  const writes = tabs.flatMap((tab) =>
    Array.from({ length: 6 }, (_, job) => tab.json<number>("jobs").put(`${job}`, job)),
  );
  await Promise.all(writes);
  assert.equal(browser.requests, 24);
});

test("a tab that is stopped in a debugger does not keep others from the node", async () => {
  const clock = new Clock();
  const browser = new Browser(clock);
  for (let number = 1; number <= MOST; number += 1) {
    const name = `starling localhost:7070 ${number}`;
    void browser.locks.request(name, {}, () => new Promise<void>(() => {}));
  }
  const jobs = clientIn(browser.world(browser.locks), NODE).json<number>("jobs");
  await jobs.put("1", 1);
  const began = clock.now();
  const both = clientIn(browser.world(browser.locks), [NODE, "http://localhost:7080"]);
  await both.json<number>("jobs").put("1", 1);
  assert.ok(clock.now() - began < 1_300, `${clock.now() - began} ms`);
  const forbidden = { request: () => Promise.reject(new Error("in a sandbox")) };
  const sandbox = browser.world(forbidden);
  await clientIn(sandbox, NODE).json<number>("jobs").put("2", 2);
  assert.equal(browser.requests, 3);
});

test("a request that a browser refuses to a page of another origin is told with the setting", async () => {
  const refuse = () => Promise.reject(new TypeError("Failed to fetch"));
  const world = { ...new Browser(new Clock()).world(), fetch: refuse };
  const nodes = [NODE, "http://localhost:7080"];
  await assert.rejects(clientIn(world, nodes).json("jobs").get("1"), {
    name: "Unavailable",
    message:
      /7070, http:\/\/localhost:7080: Failed to fetch \(.* cors\.origins name http:\/\/localhost:3000\?\)$/,
  });
  const own = clientIn(world, "http://localhost:3000/db").json("jobs").get("1");
  await assert.rejects(own, { message: /: Failed to fetch$/ });
});

for (const hasLocks of [false, true]) {
  test(`waits leave a connection to other calls, ${hasLocks ? "over all tabs" : "without locks"}`, async () => {
    const clock = new Clock();
    const browser = new Browser(clock);
    const open = () =>
      clientIn(browser.world(hasLocks ? browser.locks : undefined), NODE).json<number>("jobs");
    const jobs = open();
    const entry = { ...(await jobs.put("1", 1)), etag: '"e1"' };
    const ending = new AbortController();
    const waits = Array.from({ length: 12 }, () =>
      (hasLocks ? open() : jobs).wait(entry, "1m", { signal: ending.signal }),
    );
    await clock.pass(100);
    await jobs.put("1", 2);
    assert.ok(clock.now() < 2_200, `${clock.now()} ms`);
    ending.abort();
    await Promise.allSettled(waits);
  });
}
