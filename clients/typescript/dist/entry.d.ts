import type { Attributes } from "./attributes.js";
import type { Seen } from "./seen.js";
import { type Codec } from "./values/codec.js";
/** The fields of an entry other than its value. */
export interface EntryDetails<T> extends Attributes {
    /** Invalid UTF-8 bytes appear as lone surrogates, so every key can be passed back. */
    readonly key: string;
    /** All concurrent values. */
    readonly siblings: readonly T[];
    /** The version's id. `undefined` if there are siblings. */
    readonly version: string | undefined;
    /** When the key expires, if it does. */
    readonly expires: Date | undefined;
    /** When the value, or the latest sibling, was stored. `get` may give whole seconds. Absent in the result of a write. */
    readonly modified?: Date | undefined;
    /** The ETag, which `replaces` compares. */
    readonly etag: string | undefined;
    /** In an exact bucket, the number of the write. A later write of the bucket has a greater one. */
    readonly revision?: number | undefined;
    /** After a read with `maxStaleness`, its proven age in milliseconds. 0 after a quorum read. */
    readonly staleness?: number | undefined;
}
/** A key that has a value. */
export interface ExistingEntry<T> extends EntryDetails<T> {
    readonly exists: true;
    /** The value. In lists, reading it throws where `get` would. */
    readonly value: Defined<T>;
}
/** A key without a value. */
export interface MissingEntry<V, T = V> extends EntryDetails<T> {
    readonly exists: false;
    /** The bucket's default, or `undefined`. */
    readonly value: V;
}
/** A key as it was when it was read or written. `V` is what reads give, `T` what can be stored. */
export type Entry<V, T = V> = ExistingEntry<T> | MissingEntry<V, T>;
/** No stored value is `undefined`, even if the type allows it, as in `Entry<Cart | undefined>`. */
export type Defined<T> = T & (NonNullable<unknown> | null);
/** A bucket's value format, default and merge function. */
export interface Kind<T, V> {
    readonly bucket: string;
    readonly codec: Codec<T>;
    /** Returns the value of a missing key. Each call makes a new copy, because the caller may modify it. */
    missing(): V;
    /** Merges two siblings. */
    readonly merge: ((a: T, b: T) => T) | undefined;
}
/** Builds an entry. Any decoding error is thrown later, when `value` is read. */
export declare function read<T extends V, V>(kind: Kind<T, V>, seen: Seen): Entry<V, T>;
/** Completes `details` to the entry of a key that has this value. A copy would be slow. */
export declare function existing<T>(details: EntryDetails<T>, value: T): ExistingEntry<T>;
/** The entry of an edit in an atomic batch. The key has a value, but the response does not contain it. */
export declare function edited<T>(seen: Seen): ExistingEntry<T>;
