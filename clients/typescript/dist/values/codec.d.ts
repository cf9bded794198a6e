/** A value as a request sends it. */
export type Encoded = string | Uint8Array<ArrayBuffer>;
/** Turns values into bytes, and back, without a change. */
export interface Codec<T> {
    readonly contentType: string;
    /** Throws a `TypeError` for a value that would come back changed. */
    encode(value: T): Encoded;
    /** Throws a `TypeError` if the bytes are not in this format. */
    decode(bytes: Uint8Array): T;
    /** The field that holds a value in an operation of a batch, as JSON. */
    field(encoded: Encoded): string;
}
/** A codec for JSON. */
export declare function json<T>(): Codec<T>;
/** A codec for texts. */
export declare const text: Codec<string>;
/** A codec for bytes. */
export declare const bytes: Codec<Uint8Array>;
/** The bytes of a value as it is stored. */
export declare function bytesOf(encoded: Encoded): Uint8Array;
/** Whether two values are stored alike. */
export declare function isSame(one: Encoded, other: Encoded): boolean;
