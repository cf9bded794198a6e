// Entries: values with their version information.

import type { Attributes } from "./attributes.js";
import { InvalidValue, Siblings } from "./errors.js";
import { nameOf } from "./keys.js";
import type { Seen } from "./seen.js";
import { type Codec, messageOf } from "./values/codec.js";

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

type Writable<T> = { -readonly [Name in keyof T]: T[Name] };

function detailsOf<T>(seen: Seen): Writable<EntryDetails<T>> {
  const details: Writable<EntryDetails<T>> = {
    key: seen.key,
    siblings: [],
    version: seen.version,
    expires: seen.expires === undefined ? undefined : new Date(seen.expires),
    etag: seen.etag,
  };
  Object.assign(details, seen.attributes);
  if (seen.modified !== undefined) details.modified = new Date(seen.modified);
  if (seen.revision !== undefined) details.revision = seen.revision;
  if (seen.staleness !== undefined) details.staleness = seen.staleness;
  return details;
}

/** Builds an entry. Any decoding error is thrown later, when `value` is read. */
export function read<T extends V, V>(kind: Kind<T, V>, seen: Seen): Entry<V, T> {
  const details = detailsOf<T>(seen);
  if (seen.values.length === 0) {
    return Object.assign(details, { exists: false as const, value: kind.missing() });
  }
  try {
    details.siblings = decode(kind, seen);
    const [only] = details.siblings;
    if (details.siblings.length === 1) return existing(details, only as T);
    // Decoded again: a merge function may change what it is given.
    if (kind.merge) return existing(details, merged(kind.merge, decode(kind, seen)));
  } catch (error) {
    return withoutValue(details, () => error);
  }
  const entry: ExistingEntry<T> = withoutValue(details, () => error);
  const error: Siblings<T> = new Siblings<T>(siblingsText(kind.bucket, details), entry);
  return entry;
}

/** Completes `details` to the entry of a key that has this value. A copy would be slow. */
export function existing<T>(details: EntryDetails<T>, value: T): ExistingEntry<T> {
  return Object.assign(details, { exists: true as const, value: value as Defined<T> });
}

/** The entry of an edit in an atomic batch. The key has a value, but the response does not contain it. */
export function edited<T>(seen: Seen): ExistingEntry<T> {
  const message = `the edit of ${seen.key} returns only counters: add a get to the batch for the value`;
  return withoutValue(detailsOf<T>(seen), () => new TypeError(message));
}

function merged<T>(merge: (a: T, b: T) => T, values: readonly T[]): T {
  return values.reduce((one, other) => merge(one, other));
}

function withoutValue<T>(details: EntryDetails<T>, reason: () => unknown): ExistingEntry<T> {
  const entry = { ...details, exists: true } as const;
  return Object.defineProperty(entry, "value", {
    get(): never {
      throw reason();
    },
  }) as unknown as ExistingEntry<T>;
}

function siblingsText(bucket: string, { key, siblings }: EntryDetails<unknown>): string {
  return `${nameOf(bucket, key)} has ${siblings.length} values that were written at the same time. Give the bucket a merge function, or choose one: put it with replaces`;
}

function decode<T, V>({ bucket, codec }: Kind<T, V>, { key, values }: Seen): T[] {
  return values.map(({ bytes, contentEncoding, fault }) => {
    try {
      if (fault) throw new TypeError(fault);
      if (contentEncoding && contentEncoding !== "identity") {
        throw new TypeError(`it is stored with Content-Encoding ${contentEncoding}`);
      }
      return codec.decode(bytes);
    } catch (error) {
      const message = `${nameOf(bucket, key)} can't be read: ${messageOf(error)}`;
      throw new InvalidValue(message, key, bytes, { cause: error });
    }
  });
}
