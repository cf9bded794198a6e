/** A text, or any bytes. */
export type Key = string | Uint8Array;
/** Throws unless this can be the name of a bucket. */
export declare function checkBucket(name: string): void;
/** Throws unless this can be the name of a bucket or an index. */
export declare function checkName(kind: string, name: string): void;
/** The bytes of a key. Throws a `TypeError` for what can't be one. */
export declare function keyBytes(key: Key): Uint8Array;
/** The bytes of a key, or of the beginning of one. */
export declare function toBytes(key: Key): Uint8Array;
/** The text that stands for a key. */
export declare function keyText(key: Key): string;
/** The path of a key. Where a URL would be shortened on its way, the key goes in base64url. */
export declare function keyPath(bucket: string, key: Key): string;
/** Any bytes, as a path or a query parameter has them. */
export declare function percentEncode(bytes: Uint8Array): string;
/** How a message names a key. */
export declare function nameOf(bucket: string, key: Key): string;
