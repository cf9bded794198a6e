// The kinds of errors that the stores handle.

import { MaybeWritten, Refused, SomeFailed, Unavailable } from "../errors.js";

/** Whether a call has failed because too few nodes responded in time. */
export function isUnreachable(error: unknown): error is Error {
  if (error instanceof SomeFailed) {
    return error.done.length === 0 && error.errors.values().every(isUnreachable);
  }
  return (
    error instanceof Unavailable || (error instanceof MaybeWritten && !retryFailedCondition(error))
  );
}

/** Whether all failures of a call come from nodes that are down. Some of its keys may be done. */
export function isOutage(error: unknown): error is Error {
  if (error instanceof SomeFailed) return error.errors.values().every(isUnreachable);
  return isUnreachable(error);
}

/** Whether a response was lost, and the retry then failed its condition or found no value. */
export function retryFailedCondition(error: unknown): boolean {
  return error instanceof MaybeWritten && (error.status === 412 || error.status === 404);
}

/** Whether the cluster accepts only declared buckets, and this one is not. */
export function isUndeclared(error: unknown): boolean {
  if (error instanceof SomeFailed) return error.errors.values().some(isUndeclared);
  return error instanceof Refused && error.code === "bucket-undeclared";
}

/** Whether a value is larger than the nodes accept. */
export function isTooLarge(error: unknown): error is Refused {
  return error instanceof Refused && error.status === 413;
}
