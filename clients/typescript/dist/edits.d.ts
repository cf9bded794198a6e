import type { Task } from "./core/task.js";
import { type Key } from "./keys.js";
import type { EditOptions } from "./options.js";
import { type Scope } from "./scope.js";
type ByPath<T> = Readonly<Record<string, T>>;
/** The operations of an edit, named as in the HTTP API. Paths are JSON Pointers, such as `"/address/city"`. */
export interface Edit {
    /** Adds to integers. A missing one counts as 0. */
    readonly increment?: ByPath<number> | undefined;
    /** Appends elements to arrays, in place of equal ones. */
    readonly add?: ByPath<readonly unknown[]> | undefined;
    /** Takes elements out of arrays. */
    readonly remove?: ByPath<readonly unknown[]> | undefined;
    /** Replaces the values of fields. */
    readonly set?: ByPath<unknown> | undefined;
    /** Removes fields. */
    readonly delete?: readonly string[] | undefined;
    /** In an exact bucket: the edit fails with a `Conflict` unless the fields have these values before it. `null` also matches a missing field. */
    readonly expect?: ByPath<unknown>;
    /** In an exact bucket: the edit fails with a `Conflict` if a number of the result is less. */
    readonly at_least?: ByPath<number>;
    /** In an exact bucket: the edit fails with a `Conflict` if a number of the result is greater. */
    readonly at_most?: ByPath<number>;
}
/** The incremented numbers, by their paths. Reading one beyond 2^53 throws `InvalidValue`, although the edit was applied. */
export type Counters = ByPath<number>;
/** An edit that is ready to be sent. */
export interface EncodedEdit {
    readonly json: string;
    readonly incremented: readonly string[];
    readonly hasExpect: boolean;
    /** The edit has a condition, and changes no field. So the client's default `ttl` does not apply. */
    readonly isCheck: boolean;
}
/** Encodes an edit. Throws a `TypeError` for a wrong one. */
export declare function encodeEdit(edit: Edit): EncodedEdit;
/** Reads the counters of a response. Returns `undefined` if the response can't come from a node. */
export declare function countersIn(response: unknown, { incremented }: EncodedEdit, key: string): Counters | undefined;
/**
 * Sends an edit, and releases its sender's name only if the first try has settled it. Otherwise a try may still be under
 * way, and the nodes need the receipt to count it once.
 */
export declare function sendEdit<T, V>(scope: Scope<T, V>, task: Task, what: {
    readonly key: Key;
    readonly edit: Edit;
    readonly options: EditOptions;
}): Promise<Counters>;
export {};
