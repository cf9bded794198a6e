/** A text, or any bytes. */
export type Key = string | Uint8Array;
/** Throws unless this can be the name of a bucket. */
export declare function checkBucket(name: string): void;
/** Throws unless this can be the name of a bucket or an index. */
export declare function checkName(kind: string, name: string): void;
/** The bytes of a key. Throws a `TypeError` for an invalid key. */
export declare function keyBytes(key: Key): Uint8Array;
/** The bytes of a key, or of the beginning of one. */
export declare function toBytes(key: Key): Uint8Array;
/** The text that stands for a key. */
export declare function keyText(key: Key): string;
/** The text with which a node names a key. Throws a `TypeError` for an invalid key. */
export declare function checkedText(key: Key): string;
/** Throws a `TypeError` for an invalid key. */
export declare function checkKey(key: Key): void;
/** The path of a key. Uses base64url if URL normalization would change the key. */
export declare function keyPath(bucket: string, key: Key): string;
/** Encodes a key in base64url, without padding. */
export declare function key64(key: Key): string;
/** Encodes bytes for a path or a query parameter. */
export declare function percentEncode(bytes: Uint8Array): string;
/** How a message names a key. */
export declare function nameOf(bucket: string, key: Key): string;
