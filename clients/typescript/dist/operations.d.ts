import { type Operation } from "./batches.js";
import { type Entry } from "./entry.js";
import { type Key } from "./keys.js";
import type { Progress } from "./many.js";
import type { ReadOptions, WriteOptions } from "./options.js";
import { type Scope } from "./scope.js";
/** Anything that `for await` accepts, such as an array, a `Map` or a generator. */
export type Each<T> = Iterable<T> | AsyncIterable<T>;
/** Yields a PUT for each item. */
export declare function puts<T, V>({ kind, defaults, transport }: Scope<T, V>, items: Each<readonly [Key, T]>, options: WriteOptions): AsyncGenerator<Operation, void, undefined>;
/** Yields a GET for each key. */
export declare function gets<T, V>({ kind }: Scope<T, V>, keys: Each<Key>): AsyncGenerator<Operation, void, undefined>;
/** Yields a DELETE for each key. */
export declare function deletes<T, V>({ kind, transport }: Scope<T, V>, keys: Each<Key>): AsyncGenerator<Operation, void, undefined>;
/** The entries of the keys that were read. */
export declare function found<T extends V, V>(scope: Scope<T, V>, all: readonly Progress[], options: ReadOptions): Promise<Entry<V, T>[]>;
