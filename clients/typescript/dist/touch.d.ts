import type { Task } from "./core/task.js";
import type { Key } from "./keys.js";
import type { CallOptions, Ttl } from "./options.js";
import { type Scope } from "./scope.js";
import { type Condition } from "./writing.js";
/** The arguments of `touch`. */
export interface Touch {
    readonly key: Key;
    readonly condition: Condition | undefined;
    readonly options: CallOptions & {
        readonly ttl: Ttl;
    };
}
/** Sets when a value expires. Returns whether there is one. */
export declare function touch<T extends V, V>(scope: Scope<T, V>, task: Task, what: Touch): Promise<boolean>;
