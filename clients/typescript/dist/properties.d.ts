import { type Patience } from "./options.js";
import { type Scope } from "./scope.js";
/** Properties of a bucket, named as in the HTTP API. */
export interface Properties {
    /** All keys share one history, and the bucket takes atomic batches. Fixed once the bucket has keys. */
    readonly exact?: boolean;
    /** Values are JSON objects that merge by themselves, and the bucket takes edits. Fixed once the bucket has keys. */
    readonly documents?: boolean;
    /** The changes of the bucket can be followed. */
    readonly changes?: boolean;
    readonly [other: string]: unknown;
}
/** Changes the given properties, and keeps the others. Only a real change needs the right `admin`. */
export declare function configure<T, V>(scope: Scope<T, V>, properties: Properties, options: Patience): Promise<Properties>;
