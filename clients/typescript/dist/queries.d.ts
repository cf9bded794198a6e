import type { Entry } from "./entry.js";
import { type Page } from "./lists.js";
import { type FindOptions, type FindPageOptions, type Scalar } from "./options.js";
import { type Scope } from "./scope.js";
/** An index, the values of its first fields, and the options of a call. */
export interface Query<Options> {
    readonly index: string;
    readonly equal: readonly Scalar[];
    readonly options: Options;
}
/** One page of a query. */
export declare function findPage<T extends V, V>(scope: Scope<T, V>, query: Query<FindPageOptions>): Promise<Page<T>>;
/** All entries of a query. Each page has its own time. */
export declare function find<T extends V, V>(scope: Scope<T, V>, query: Query<FindOptions>): AsyncGenerator<Entry<T>, void, undefined>;
/** All keys of a query, without their values. */
export declare function findKeys<T, V>(scope: Scope<T, V>, query: Query<FindOptions>): AsyncGenerator<string, void, undefined>;
/** The first entry of a query. */
export declare function findOne<T extends V, V>(scope: Scope<T, V>, query: Query<FindOptions>): Promise<Entry<T> | undefined>;
/** The number of entries of a query. */
export declare function findCount<T, V>(scope: Scope<T, V>, query: Query<FindOptions>): Promise<number>;
