import type { Patience } from "./options.js";
import { type Scope } from "./scope.js";
/** Removes the bucket, and waits until all nodes have done so. */
export declare function drop<T, V>(scope: Scope<T, V>, options: Patience): Promise<void>;
