// Sends the reads of one turn of the event loop as one batch. No timer runs, so a lone read does not wait for others.

// Fake timers of test runners replace the global function.
import { setImmediate } from "node:timers/promises";
import type { Bucket } from "../bucket.js";
import type { Entry } from "../entry.js";
import { SomeFailed } from "../errors.js";
import { checkedText } from "../keys.js";
import { isUnreachable } from "./failures.js";

/** A larger batch saves little more, and all its keys wait for the slowest one. */
const MOST_KEYS = 100;

type Results<T> = ReadonlyMap<string, Entry<T | undefined, T> | Error>;

/** Runs `work` on the bucket, once the call has a slot. */
type Use<T> = (
  work: (bucket: Bucket<T, T | undefined>) => Promise<Results<T>>,
) => Promise<Results<T>>;

/** A batch that takes further keys until it is sent. */
interface OpenBatch<T> {
  readonly keys: Set<string>;
  readonly results: Promise<Results<T>>;
}

/** The reads of one bucket. Reads of the same key in one batch share their entry. */
export class GatheredReads<T> {
  private open: OpenBatch<T> | undefined;

  constructor(private readonly use: Use<T>) {}

  /** Reads a few keys in one request. */
  async read(keys: readonly string[]): Promise<Entry<T | undefined, T>[]> {
    // An invalid key throws here, and so does not fail the other reads.
    const names = keys.map(checkedText);
    if (!this.open || this.open.keys.size >= MOST_KEYS) this.open = this.begin();
    for (const name of names) this.open.keys.add(name);
    const results = await this.open.results;
    return names.map((name) => {
      const result = results.get(name) ?? new Error(`a batch has no result for ${name}`);
      if (result instanceof Error) throw result;
      return result;
    });
  }

  private begin(): OpenBatch<T> {
    const keys = new Set<string>();
    const close = () => {
      if (this.open?.keys === keys) this.open = undefined;
    };
    const send = (bucket: Bucket<T, T | undefined>) => {
      close();
      return readAll(bucket, [...keys]);
    };
    const sending = setImmediate().then(() => this.use(send));
    // The batch may be refused before it is sent.
    return { keys, results: sending.finally(close) };
  }
}

async function readAll<T>(
  bucket: Bucket<T, T | undefined>,
  keys: readonly string[],
): Promise<Results<T>> {
  const [only] = keys;
  if (only !== undefined && keys.length === 1) return new Map([[only, await bucket.get(only)]]);
  try {
    return byKey<T>(await bucket.getMany(keys));
  } catch (error) {
    if (!(error instanceof SomeFailed)) throw error;
    const { done, errors } = error as SomeFailed<T>;
    if (isUnreachable(error)) throw [...errors.values()][0];
    return new Map([...byKey<T>(done), ...errors]);
  }
}

function byKey<T>(entries: readonly Entry<T | undefined, T>[]): Results<T> {
  return new Map(entries.map((entry) => [entry.key, entry]));
}
