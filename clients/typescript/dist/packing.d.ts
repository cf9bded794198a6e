import type { Seen } from "./seen.js";
import type { ByteStream } from "./world.js";
/** A small value can unpack to gigabytes. */
export declare const MOST_UNPACKED_BYTES: number;
/** The fault of a value that exceeds the limit. */
export declare const TOO_LARGE = "it unpacks to more than 64 MiB";
/** Unpacks the gzipped values of a key. A value that can't be unpacked gets a `fault`. */
export declare function unpacked(seen: Seen): Seen | Promise<Seen>;
/** As `unpacked`, for one key after the other. */
export declare function allUnpacked(all: readonly Seen[]): Promise<Seen[]>;
/** The fault of bytes that don't have their encoding. */
export declare function invalidAs(encoding: string, error: unknown): string;
/** Reads a stream that is being unpacked. Cancels it and returns `undefined` if it exceeds the limit. */
export declare function readToLimit(stream: ByteStream): Promise<Uint8Array<ArrayBuffer> | undefined>;
/** Copies the parts, because they are views of buffers that hold other data too. */
export declare function joined(parts: readonly Uint8Array[]): Uint8Array<ArrayBuffer>;
