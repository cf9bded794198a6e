import { type Operation, type Result } from "./batches.js";
import type { Entry } from "./entry.js";
import { type ReadOptions } from "./options.js";
import { type Origin } from "./scope.js";
import { type Listed } from "./seen.js";
/** An operation and its latest result. */
export interface Progress {
    readonly operation: Operation;
    result?: Result & Listed;
    isInDoubt: boolean;
    error?: Error;
}
/** A multi-key call. */
export interface Many {
    readonly call: "putMany" | "getMany" | "deleteMany";
    readonly bucket: string;
    readonly operations: AsyncIterable<Operation>;
    readonly options: ReadOptions;
}
/** Does all operations. Those that can't be done have an `error`. */
export declare function run(origin: Origin, many: Many): Promise<Progress[]>;
/** Throws if any operation has failed. `done` are the entries that were read all the same. */
export declare function check<T>(all: readonly Progress[], done?: readonly Entry<T>[]): void;
