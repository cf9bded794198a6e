import { type Entry } from "./entry.js";
import { type Key } from "./keys.js";
import { type ListOptions, type PageOptions } from "./options.js";
import { type Scope } from "./scope.js";
import { type Listed } from "./seen.js";
export declare const MOST_KEYS = 1000;
/** Some keys of a list, to go through with `for`. */
export interface Page<T> extends Iterable<Entry<T>> {
    /** A page may be short or empty even if more follow. */
    readonly entries: readonly Entry<T>[];
    /** The `cursor` of the next page; `null` after the last one. */
    readonly next: string | null;
}
/** A page as nodes send it. */
export interface SentPage {
    readonly keys: readonly Listed[];
    readonly next: string | null;
}
/** The parameters that select a page's content. Without them, a page has only keys. */
export interface Wanted {
    readonly values?: "true";
    readonly count?: "true";
}
/** One page of a list. */
export declare function page<T extends V, V>(scope: Scope<T, V>, prefix: Key, options: PageOptions): Promise<Page<T>>;
/** Reads the values of a page. */
export declare function pageOf<T extends V, V>(scope: Scope<T, V>, { keys, next }: SentPage): Promise<Page<T>>;
/** All keys of a list. Each page has its own timeout. */
export declare function list<T extends V, V>(scope: Scope<T, V>, prefix: Key, options: ListOptions): AsyncGenerator<Entry<T>, void, undefined>;
/** The number of keys of a list. */
export declare function count<T, V>(scope: Scope<T, V>, prefix: Key, options: ListOptions): Promise<number>;
/** All keys of a list, without their values. */
export declare function keys<T, V>(scope: Scope<T, V>, prefix: Key, options: ListOptions): AsyncGenerator<string, void, undefined>;
