import type { Task } from "./core/task.js";
import { type Entry, type ExistingEntry, type MissingEntry } from "./entry.js";
import { Conflict } from "./errors.js";
import { type Key } from "./keys.js";
import type { WriteOptions } from "./options.js";
import { type Scope } from "./scope.js";
import type { Transport } from "./transport.js";
/** The argument of an `update` function, which modifies or replaces `value`. */
export type Draft<V, T = V> = Editable<ExistingEntry<T>> | Editable<MissingEntry<V, T>>;
type Editable<E extends Entry<unknown>> = Omit<E, "value"> & {
    value: E["value"];
    /** Deletes the key, whatever `value` is. */
    delete(): void;
};
/** The arguments of `update`. */
export interface Update<T, V> {
    readonly key: Key;
    /** Runs again if another writer was faster. */
    readonly change: (entry: Draft<V, T>) => unknown;
    readonly options: WriteOptions;
}
/** Changes a key by a function, once its turn has come. Returns the entry as it is then. */
export declare function update<T extends V, V>(scope: Scope<T, V>, task: Task, what: Update<T, V>): Promise<Entry<V, T>>;
/** Waits before the next attempt after another writer was faster. Throws if there is no time for one. */
export declare function afterLoss(transport: Transport, task: Task, lost: number, error: Conflict): Promise<void>;
export {};
