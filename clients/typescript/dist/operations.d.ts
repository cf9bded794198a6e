import { type Operation } from "./batches.js";
import { type Entry } from "./entry.js";
import { type Key } from "./keys.js";
import type { Progress } from "./many.js";
import type { ReadOptions, WriteOptions } from "./options.js";
import { type Scope } from "./scope.js";
/** Many of something: a list, a `Map`, a generator, or whatever else `for await` takes. */
export type Each<T> = Iterable<T> | AsyncIterable<T>;
/** Stores each of these. */
export declare function puts<T, V>({ kind, defaults, transport }: Scope<T, V>, items: Each<readonly [Key, T]>, options: WriteOptions): AsyncGenerator<Operation, void, undefined>;
/** Reads each of these. */
export declare function gets<T, V>({ kind }: Scope<T, V>, keys: Each<Key>): AsyncGenerator<Operation, void, undefined>;
/** Deletes each of these. */
export declare function deletes<T, V>({ kind, transport }: Scope<T, V>, keys: Each<Key>): AsyncGenerator<Operation, void, undefined>;
/** The entries of the keys that were read. */
export declare function found<T extends V, V>(scope: Scope<T, V>, all: readonly Progress[], options: ReadOptions): Promise<Entry<V, T>[]>;
