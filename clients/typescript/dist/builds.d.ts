import type { Task } from "./core/task.js";
import type { IndexDefinition, IndexState, Properties } from "./properties.js";
import type { Scope } from "./scope.js";
export declare function readProperties<T, V>(scope: Scope<T, V>, task: Task): Promise<Properties>;
/** Whether a patch leaves the definition of an index as it is. `null` stands for no index. */
export declare function hasIndex(current: Properties, name: string, wanted: IndexDefinition | null): boolean;
/**
 * The first index that a patch declares, and that has this state. An index with another definition counts as `building`:
 * the node may not know the declaration yet.
 */
export declare function indexInState(patch: Properties, current: Properties, state: IndexState): string | undefined;
/** Returns the bucket's properties once all indexes that the patch declares are ready. */
export declare function untilBuilt<T, V>(scope: Scope<T, V>, patch: Properties, first: Properties, task: Task): Promise<Properties>;
