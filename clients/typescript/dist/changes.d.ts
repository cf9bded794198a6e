import { type Entry } from "./entry.js";
import { type Key } from "./keys.js";
import { type CallOptions, type ChangesOptions, type Duration } from "./options.js";
import { type Scope } from "./scope.js";
/** Keys that have changed, each in its latest state. */
export interface ChangePage<V, T = V> extends Iterable<Entry<V, T>> {
    /** The changed keys. For a deleted key, `exists` is false. There may be none. */
    readonly entries: readonly Entry<V, T>[];
    /** The position after this page. Store it once the page is handled, and pass it as `since`. */
    readonly next: string;
    /** A copy of all keys begins. Once `caughtUp` is true, keys that have not come since are gone. */
    readonly reset: boolean;
    /** No further change is waiting. */
    readonly caughtUp: boolean;
}
/** Reads one page of changes after the other, through any node. */
export declare function changes<T extends V, V>(scope: Scope<T, V>, prefix: Key, options: ChangesOptions): AsyncGenerator<ChangePage<V, T>, void, undefined>;
/** Returns the key's new entry, or `entry` itself if the key has not changed in time. */
export declare function wait<T extends V, V>(scope: Scope<T, V>, entry: Entry<V, T>, time: Duration, options: CallOptions): Promise<Entry<V, T>>;
