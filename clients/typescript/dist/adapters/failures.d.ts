import { Refused } from "../errors.js";
/** Whether a call has failed because too few nodes responded in time. */
export declare function isUnreachable(error: unknown): error is Error;
/** Whether all failures of a call come from nodes that are down. Some of its keys may be done. */
export declare function isOutage(error: unknown): error is Error;
/** Whether a response was lost, and the retry then failed its condition or found no value. */
export declare function retryFailedCondition(error: unknown): boolean;
/** Whether the cluster accepts only declared buckets, and this one is not. */
export declare function isUndeclared(error: unknown): boolean;
/** Whether a value is larger than the nodes accept. */
export declare function isTooLarge(error: unknown): error is Refused;
