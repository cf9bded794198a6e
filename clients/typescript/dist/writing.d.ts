import { type StoredAttributes } from "./attributes.js";
import { type Answer } from "./core/answer.js";
import type { Task } from "./core/task.js";
import { type Entry, type ExistingEntry } from "./entry.js";
import { type Key } from "./keys.js";
import type { DeleteOptions, WriteOptions } from "./options.js";
import { type Scope } from "./scope.js";
import type { Request } from "./transport.js";
import type { Encoded } from "./values/codec.js";
/** The precondition of a write: the key is missing, has this ETag, or has any value (`*`). */
export type Condition = {
    readonly "If-None-Match": "*";
} | {
    readonly "If-Match": string;
};
/** A write of a key: of a value, of its time to live alone, or its deletion. */
export interface Write {
    readonly method: "PUT" | "PATCH" | "DELETE";
    readonly key: Key;
    readonly value?: Encoded;
    /** Set for a PUT. */
    readonly attributes?: StoredAttributes;
    readonly condition?: Condition | undefined;
    readonly options: WriteOptions;
}
/** Writes a key. Retries use the same `Idempotency-Key`, so the write is applied once. */
export declare function write<T, V>(scope: Scope<T, V>, task: Task, what: Write): Promise<Answer>;
/** The entry of a value that was just written. */
export declare function written<T>(key: Key, value: T, attributes: StoredAttributes, answer: Answer): ExistingEntry<T>;
/** The condition that nothing has changed since an entry was read or written. */
export declare function unchanged(entry: Entry<unknown>): Condition;
/** Whether a condition comes from `ifExists`. */
export declare function needsValue(condition: Condition | undefined): boolean;
/** Explains a 412 under `ifExists`, because nodes don't name the condition. Only a key with a value has an ETag. */
export declare function conflictTextOf(condition: Condition | undefined, bounded?: readonly string[]): Request["conflictText"];
/** Converts `replaces` or `ifExists` to a condition. */
export declare function conditionOf(key: Key, options: DeleteOptions): Condition | undefined;
