// The public exports.
export { Client, } from "./client.js";
export { Conflict, InvalidValue, MaybeWritten, NotUnique, Refused, Siblings, SomeFailed, StarlingError, Unavailable, } from "./errors.js";
