import { type Patience } from "./options.js";
import { type Scope } from "./scope.js";
export declare const LONGEST_TTL_MS: number;
/** The declaration of an index. */
export interface IndexDefinition {
    /** One to four JSON Pointers, such as `"/status"`. */
    readonly fields: readonly string[];
    /** No two keys may have the same values in these fields. Only in an exact bucket. If left out, it stays as it is. */
    readonly unique?: boolean;
    /** Only keys with this prefix are indexed. If left out, it stays as it is; `null` or `""` removes it. */
    readonly prefix?: string | null | undefined;
}
/** `failed`: a unique index has found two keys with the same values. Only an earlier declaration is enforced. */
export type IndexState = "ready" | "building" | "failed";
/** The limits of a bucket. All except `stored_bytes` hold on each node. */
export interface Limits {
    readonly requests_per_second?: number | null;
    readonly bytes_per_second?: number | null;
    readonly requests_at_once?: number | null;
    readonly stored_bytes?: number | null;
}
/** Properties of a bucket, named as in the HTTP API. */
export interface Properties {
    /** All keys share one history, and the bucket takes atomic batches. Fixed once the bucket has keys. */
    readonly exact?: boolean;
    /** Values are JSON objects that merge by themselves, and the bucket takes edits. Fixed once the bucket has keys. */
    readonly documents?: boolean;
    /** The changes of the bucket can be followed. */
    readonly changes?: boolean;
    /** The indexes by their names. `configure` changes only those that it names; `null` drops one, or all. */
    readonly indexes?: Readonly<Record<string, IndexDefinition | null>> | null;
    /** The state of each index. Only in results. */
    readonly index_states?: Readonly<Record<string, IndexState>>;
    /** `configure` changes only the limits that it names; `null` removes one, or all. */
    readonly limits?: Limits | null;
    /** The size that counts towards `stored_bytes`, once it is known. Only in results. */
    readonly used_bytes?: number;
    /** All other sites that share the bucket. `configure` replaces the list, and a dropped site can't return. */
    readonly sites?: readonly string[] | null;
    /** A warning, such as why a new index may never match. Only in results. */
    readonly hint?: string;
    readonly [other: string]: unknown;
}
/** Changes the given properties, and keeps the others. Only a real change needs the right `admin`. */
export declare function configure<T, V>(scope: Scope<T, V>, properties: Properties, options: Patience): Promise<Properties>;
