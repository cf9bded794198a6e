/** A value as a request sends it. */
export type Encoded = string | Uint8Array<ArrayBuffer>;
/** Turns values into bytes, and back, without a change. */
export interface Codec<T> {
    readonly contentType: string;
    /** Throws a `TypeError` for a value that would come back changed. */
    encode(value: T): Encoded;
    /** Throws if the bytes are not in this format. */
    decode(bytes: Uint8Array): T;
    /** The field that holds a value in an operation of a batch, as JSON. */
    field(encoded: Encoded): string;
}
/** Conversions between the values of a bucket and plain JSON data. Edits use neither. */
export interface JsonHooks<T> {
    /** Turns a value into plain JSON data. */
    readonly encode?: ((value: T) => unknown) | undefined;
    /** Turns parsed JSON into a value. If it throws, the read fails with `InvalidValue`. */
    readonly decode?: ((data: unknown) => T) | undefined;
}
/** A codec for JSON. */
export declare function json<T>({ encode, decode }?: JsonHooks<T>): Codec<T>;
/** A codec for texts. */
export declare const text: Codec<string>;
/** A codec for bytes. */
export declare const bytes: Codec<Uint8Array>;
/** The bytes of a value as it is stored. */
export declare function bytesOf(encoded: Encoded): Uint8Array;
/** Whether two values are stored alike. */
export declare function isSame(one: Encoded, other: Encoded): boolean;
/** The text of anything that was thrown. */
export declare function messageOf(error: unknown): string;
