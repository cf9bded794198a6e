// The errors of a call. The class tells the outcome of a write.
/** The base class of this package's errors. Invalid arguments throw `TypeError` instead. */
export class StarlingError extends Error {
    name = "StarlingError";
    /** Whether the write may have been done, or may still be. */
    maybeApplied;
    /** The server's name of the error; `undefined` if no node has answered. */
    code;
    /** The status of the answer; `undefined` if no node has answered. */
    status;
    /** Names the request in the logs of the nodes. */
    requestId;
    constructor(message, failure = {}) {
        super(message, failure.cause === undefined ? undefined : { cause: failure.cause });
        this.maybeApplied = failure.maybeApplied ?? false;
        this.code = failure.code;
        this.status = failure.status;
        this.requestId = failure.requestId;
    }
}
/** The key has changed meanwhile, `create` found a value, `ifExists` found none, or an edit's `expect` or bound has failed. */
export class Conflict extends StarlingError {
    name = "Conflict";
    /** After an atomic batch: the keys whose conditions have failed. */
    keys;
    /** The path of the `expect` or the bound that has failed. In a batch, that of the first failure. */
    field;
    constructor(message, failure = {}, keys = [], field) {
        super(message, failure);
        this.keys = keys;
        this.field = field;
    }
}
/** The request can't be done, however often it is sent. */
export class Refused extends StarlingError {
    name = "Refused";
}
/**
 * Another key has the same values in a unique index. Nothing was written. That is certain also after a lost response:
 * nodes remember the result of an earlier try.
 */
export class NotUnique extends Refused {
    index;
    name = "NotUnique";
    constructor(message, 
    /** The name of the index. */
    index, failure = {}) {
        super(message, { ...failure, maybeApplied: false });
        this.index = index;
    }
}
/** Time is up, and nothing was written. */
export class Unavailable extends StarlingError {
    name = "Unavailable";
}
/**
 * The write may have been done, or may still be. Either time is up, or a retry failed its condition, which proves nothing
 * about the earlier try.
 */
export class MaybeWritten extends StarlingError {
    name = "MaybeWritten";
}
/** The key has several values that were written at the same time, and its bucket has no merge function. */
export class Siblings extends StarlingError {
    entry;
    name = "Siblings";
    constructor(message, 
    /** The entry that was read. Choose one of `entry.siblings`, and put it with `replaces: entry`. */
    entry) {
        super(message);
        this.entry = entry;
    }
}
/**
 * The key has a value that the bucket can't read, such as plain text in a bucket of JSON. With `maybeApplied`, an edit was
 * applied, and its counter is beyond 2^53.
 */
export class InvalidValue extends StarlingError {
    key;
    data;
    name = "InvalidValue";
    constructor(message, key, 
    /** The value as it is stored, or the digits of the counter. */
    data, failure = {}) {
        super(message, failure);
        this.key = key;
        this.data = data;
    }
}
/** Some of many keys have failed; all others were done. */
export class SomeFailed extends StarlingError {
    errors;
    done;
    name = "SomeFailed";
    constructor(message, 
    /** The error of each failed key. */
    errors, 
    /** The entries that `getMany` could read. */
    done = []) {
        const failures = [...errors.values()];
        super(message, {
            maybeApplied: failures.some((error) => error instanceof StarlingError && error.maybeApplied),
        });
        this.errors = errors;
        this.done = done;
    }
    /** The keys that have failed. */
    get keys() {
        return [...this.errors.keys()];
    }
}
