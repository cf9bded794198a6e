import type { Task } from "./core/task.js";
import { type Key } from "./keys.js";
import { type ReadOptions } from "./options.js";
import { type Scope } from "./scope.js";
import { type Seen } from "./seen.js";
/** Reads a key. */
export declare function get<T, V>(scope: Scope<T, V>, task: Task, { key, options }: {
    readonly key: Key;
    readonly options: ReadOptions;
}): Promise<Seen>;
