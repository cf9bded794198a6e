import type { Seen } from "./seen.js";
/** Unpacks the gzipped values of a key. A value that can't be unpacked gets a `fault`. */
export declare function unpacked(seen: Seen): Seen | Promise<Seen>;
/** As `unpacked`, for one key after the other. */
export declare function allUnpacked(all: readonly Seen[]): Promise<Seen[]>;
