// A browser shares its connections to a host among all tabs. So there is one Web Lock per connection, shared by all
// pages of an origin, and each request holds one.

import { MOST_IN_BROWSERS, MOST_WAITS_IN_BROWSERS } from "./core/connections.js";
import { Cancelled, type Locks, TimeUp, type World, within } from "./world.js";

const NUMBERS = Array.from({ length: MOST_IN_BROWSERS }, (_, index) => index + 1);
const NUMBERS_OF_WAITS = NUMBERS.slice(0, MOST_WAITS_IN_BROWSERS);

/** The connections that a client shares with other tabs. */
export class SharedConnections {
  /** For each host the locks that this client does not hold: they are probably free. */
  private readonly unused = new Map<string, Set<number>>();

  constructor(
    private readonly world: World,
    private readonly locks: Locks,
  ) {}

  /**
   * Waits for a free connection to this node's host. Returns a function that releases it, or `undefined` on timeout.
   * Throws `Cancelled`.
   */
  async take(
    url: string,
    isWait: boolean,
    ms: number,
    signal?: AbortSignal,
  ): Promise<(() => void) | undefined> {
    const numbers = isWait ? NUMBERS_OF_WAITS : NUMBERS;
    let giveBack: (() => void) | undefined;
    const waiting = new AbortController();
    const ended = waiting.signal;
    const take = async () => {
      const taken = await this.lockOne(new URL(url).host, numbers, ended);
      // The caller has stopped waiting, so release the lock.
      if (ended.aborted) taken();
      else giveBack = taken;
    };
    try {
      await within(this.world, ms, signal, take, () => waiting.abort());
    } catch (error) {
      if (error instanceof Cancelled) {
        giveBack?.();
        throw error;
      }
      // Some pages must not use locks, such as those in a sandbox.
      if (!(error instanceof TimeUp)) return () => {};
    }
    return giveBack;
  }

  private async lockOne(
    host: string,
    numbers: readonly number[],
    signal: AbortSignal,
  ): Promise<() => void> {
    const unused = this.unused.get(host) ?? new Set(NUMBERS);
    this.unused.set(host, unused);
    const first = unused.values().find((number) => numbers.includes(number)) ?? 1;
    unused.delete(first);
    // Try a single lock first, which is much faster than requesting all.
    return (
      (await this.lock(host, first, { ifAvailable: true })) ?? this.lockAny(host, numbers, signal)
    );
  }

  /** Waits for these locks of a host, and keeps the first that is free. */
  private lockAny(
    host: string,
    numbers: readonly number[],
    signal: AbortSignal,
  ): Promise<() => void> {
    signal.throwIfAborted();
    const waiting = new AbortController();
    signal.addEventListener("abort", () => waiting.abort(), { once: true });
    const take = async (number: number) => {
      const giveBack = await this.lock(host, number, { signal: waiting.signal });
      if (giveBack && !waiting.signal.aborted) {
        waiting.abort();
        return giveBack;
      }
      giveBack?.();
      throw new Error("another lock was free as well");
    };
    return Promise.any(numbers.map(take));
  }

  /** Takes one lock, and returns its release function. With `ifAvailable`, returns `undefined` if the lock is held. */
  private lock(
    host: string,
    number: number,
    options: Parameters<Locks["request"]>[1],
  ): Promise<(() => void) | undefined> {
    return new Promise((resolve, reject) => {
      const hold = (lock: unknown) => {
        if (!lock) return resolve(undefined);
        return new Promise<void>((release) => {
          resolve(() => {
            this.unused.get(host)?.add(number);
            release();
          });
        });
      };
      this.locks.request(`starling ${host} ${number}`, options, hold).catch(reject);
    });
  }
}
