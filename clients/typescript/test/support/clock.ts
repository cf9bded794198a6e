// A clock for clients under test: time passes only when nothing else can happen. So no test waits, and none fails
// because the machine is busy.

import { Client, type ClientOptions } from "starling-client";
import type { Fetch, World } from "../../dist/world.js";

interface Timer {
  readonly at: number;
  readonly run: () => void;
}

/** The header that identifies a request, so that a server can mark it as stalled. */
export const MARK = "test-request";

/** A client that lives in this world. */
export function clientIn(
  world: World,
  nodes: string | readonly string[],
  options: ClientOptions = {},
): Client {
  // The third argument is only for tests, so the public types omit it.
  return Reflect.construct(Client, [nodes, { log: {}, ...options }, world]) as Client;
}

export class Clock {
  private time = 0;
  private readonly timers = new Set<Timer>();
  /** Requests whose answer is on its way. */
  private readonly awaited = new Set<string>();
  private readonly open = new Set<string>();
  private ids = 0;

  now(): number {
    return this.time;
  }

  /** Starts a timer. Returns a function that cancels it. */
  schedule(run: () => void, ms: number): () => void {
    const timer = { at: this.time + ms, run };
    this.timers.add(timer);
    this.look();
    return () => this.timers.delete(timer);
  }

  /** Lets time pass. */
  pass(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.schedule(resolve, ms);
    });
  }

  /** Says that a request is not answered before time passes. */
  stall(request: string): void {
    this.awaited.delete(request);
    this.look();
  }

  /** Says that a request is about to be answered. Returns whether its client still waits. */
  resume(request: string): boolean {
    if (this.open.has(request)) this.awaited.add(request);
    return this.open.has(request);
  }

  /** The world of a client that lives by this clock. */
  world(fetch: Fetch = globalThis.fetch): World {
    return {
      now: () => this.now(),
      schedule: (run, ms) => this.schedule(run, ms),
      random: () => 0.5,
      id: () => crypto.randomUUID(),
      fetch: async (url, init) => {
        this.ids += 1;
        const request = String(this.ids);
        this.open.add(request);
        this.resume(request);
        try {
          const headers = { ...init.headers, [MARK]: request };
          const response = await fetch(url, { ...init, headers });
          const body = await response.arrayBuffer();
          const arrayBuffer = async () => body;
          return { status: response.status, headers: response.headers, arrayBuffer };
        } finally {
          this.open.delete(request);
          this.stall(request);
        }
      },
    };
  }

  /** Goes on to the next timer, unless something else happens first. */
  private look(): void {
    // Let the last event's callbacks run first.
    setImmediate(() => {
      if (this.awaited.size > 0) return;
      const [next] = [...this.timers].sort((one, other) => one.at - other.at);
      if (!next) return;
      this.timers.delete(next);
      this.time = next.at;
      next.run();
      this.look();
    });
  }
}
