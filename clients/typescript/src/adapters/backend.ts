// The bucket of a framework's store, and its set-up.

import type { Bucket } from "../bucket.js";
import { Client } from "../client.js";
import { Refused } from "../errors.js";
import { type Duration, shown } from "../options.js";
import { LONGEST_TTL_MS, type Properties } from "../properties.js";
import { isUndeclared } from "./failures.js";
import { KeyOrder } from "./order.js";
import { GatheredReads } from "./reads.js";
import { Slots } from "./slots.js";

/** A client, or the URLs of nodes: in a list, or with commas between them. */
export type Nodes = Client | string | readonly string[];

/** A bucket may be dropped, which removes its properties. */
const CHECK_EVERY_MS = 10_000;

/** Only reads give up early. A write may wait for a stalled replica, and its loss leaves an old value. */
const QUICK_TIMEOUT = "2s";

/** Keys in these buckets are not foreign: another process may have written them after a drop. */
const DEFAULT_BUCKETS = ["express-sessions", "keyv"];

/** The open calls of all stores that use one client. */
interface OpenCalls {
  readonly slots: Slots;
  /** By bucket. */
  readonly orders: Map<string, KeyOrder<unknown>>;
}

const openCalls = new WeakMap<Client, OpenCalls>();

/** Stores that name the same nodes share a client, so that their calls keep their order too. */
const clients = new Map<string, Client>();

/** Gives access to a bucket once it uses `lww` or is exact. */
export class Backend<T> {
  readonly order: KeyOrder<T>;
  readonly reads = new GatheredReads<T>((work) => this.read(work));
  private readonly slots: Slots;
  private readonly bucket: Bucket<T, T | undefined>;
  private readonly reader: Bucket<T, T | undefined>;
  private readonly client: Client;
  private checking: Promise<void> | undefined;
  private checkedAt = Number.NEGATIVE_INFINITY;

  constructor(
    client: Client,
    private readonly name: string,
    open: (client: Client) => Bucket<T, T | undefined>,
    { failsFast = false } = {},
  ) {
    this.client = failsFast ? client.failingFast(QUICK_TIMEOUT) : client;
    this.reader = open(this.client);
    this.bucket = open(failsFast ? client.failingFast() : client);
    const calls: OpenCalls = openCalls.get(client) ?? { slots: new Slots(), orders: new Map() };
    openCalls.set(client, calls);
    this.slots = calls.slots;
    this.order = (calls.orders.get(name) ?? new KeyOrder(calls.slots)) as KeyOrder<T>;
    calls.orders.set(name, this.order);
  }

  /** Runs `work` in a slot, so `work` must not call `use` or `reads`. */
  use<R>(work: (bucket: Bucket<T, T | undefined>) => Promise<R>): Promise<R> {
    return this.slots.run(() => this.setUpAndRun(work));
  }

  /** As `use`, for `work` that only reads. */
  read<R>(work: (bucket: Bucket<T, T | undefined>) => Promise<R>): Promise<R> {
    return this.use(() => work(this.reader));
  }

  warn(message: string): void {
    this.client.log.warn?.(`starling: ${message}`);
  }

  /** Runs `work` again if the bucket had to be declared. */
  private async setUpAndRun<R>(work: (bucket: Bucket<T, T | undefined>) => Promise<R>): Promise<R> {
    if (performance.now() - this.checkedAt >= CHECK_EVERY_MS) {
      this.checking ??= this.check().finally(() => {
        this.checking = undefined;
      });
      await this.checking;
    }
    try {
      return await work(this.bucket);
    } catch (error) {
      // The bucket was just dropped, or uses `lww` only by the nodes' default.
      if (!isUndeclared(error)) throw error;
      await this.configure({ resolve: "lww", declared: true });
      return work(this.bucket);
    }
  }

  private async check(): Promise<void> {
    if (!(await this.isReady())) {
      const isOwn = Number.isFinite(this.checkedAt) || DEFAULT_BUCKETS.includes(this.name);
      if (!isOwn) await this.refuseForeignKeys();
      await this.configure({ resolve: "lww" });
    }
    this.checkedAt = performance.now();
  }

  private async isReady(): Promise<boolean> {
    const response = await this.client.request("GET", `/v1/buckets/${this.name}`);
    const { documents, exact, resolve } = (await response.json()) as Properties;
    if (documents) {
      throw new Refused(`the bucket ${this.name} holds documents: give the store another bucket`);
    }
    return exact === true || resolve === "lww";
  }

  private async refuseForeignKeys(): Promise<void> {
    for await (const _ of this.bucket.keys()) {
      // Another process may just have set the bucket up.
      if (await this.isReady()) return;
      throw new Refused(
        `the bucket ${this.name} has keys, whose siblings lww would hide. If they are not another program's, run: starling bucket set ${this.name} --resolve lww`,
      );
    }
  }

  private async configure(properties: Properties): Promise<void> {
    try {
      await this.bucket.configure(properties);
    } catch (error) {
      if (!(error instanceof Refused && error.code === "forbidden")) throw error;
      throw new Refused(
        `the token may not set up the bucket ${this.name}. Ask an administrator to run: starling bucket set ${this.name} --resolve lww`,
        error,
      );
    }
  }
}

/** Converts the first argument of a store to a client. */
export function clientOf(store: string, nodes: Nodes): Client {
  if (nodes instanceof Client) return nodes;
  if (typeof nodes === "string" || Array.isArray(nodes)) {
    const client = clients.get(String(nodes)) ?? new Client(nodes);
    clients.set(String(nodes), client);
    return client;
  }
  throw new TypeError(
    `the first argument is the nodes or a Client, not ${shown(nodes)}: write new ${store}(new Client("http://localhost:7070", { token }))`,
  );
}

/** Picks the same sibling in any order. Siblings can arise between a drop of the bucket and the next check. */
export function merge<T>(one: T, other: T): T {
  return JSON.stringify(one) > JSON.stringify(other) ? one : other;
}

/** Converts milliseconds to the nearest `ttl` that nodes accept. */
export function ttlOf(ms: number): Duration | "none" {
  if (ms === Number.POSITIVE_INFINITY) return "none";
  return `${Math.min(Math.max(Math.ceil(ms), 1), LONGEST_TTL_MS)}ms`;
}
