"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.SomeFailed = exports.InvalidValue = exports.Siblings = exports.MaybeWritten = exports.Unavailable = exports.NotUnique = exports.Refused = exports.Conflict = exports.StarlingError = void 0;
class StarlingError extends Error {
    name = "StarlingError";
    maybeApplied;
    code;
    status;
    requestId;
    constructor(message, failure = {}) {
        super(message, failure.cause === undefined ? undefined : { cause: failure.cause });
        this.maybeApplied = failure.maybeApplied ?? false;
        this.code = failure.code;
        this.status = failure.status;
        this.requestId = failure.requestId;
    }
}
exports.StarlingError = StarlingError;
class Conflict extends StarlingError {
    name = "Conflict";
    keys;
    field;
    constructor(message, failure = {}, keys = [], field) {
        super(message, failure);
        this.keys = keys;
        this.field = field;
    }
}
exports.Conflict = Conflict;
class Refused extends StarlingError {
    name = "Refused";
}
exports.Refused = Refused;
class NotUnique extends Refused {
    index;
    name = "NotUnique";
    constructor(message, index, failure = {}) {
        super(message, { ...failure, maybeApplied: false });
        this.index = index;
    }
}
exports.NotUnique = NotUnique;
class Unavailable extends StarlingError {
    name = "Unavailable";
}
exports.Unavailable = Unavailable;
class MaybeWritten extends StarlingError {
    name = "MaybeWritten";
}
exports.MaybeWritten = MaybeWritten;
class Siblings extends StarlingError {
    entry;
    name = "Siblings";
    constructor(message, entry) {
        super(message);
        this.entry = entry;
    }
}
exports.Siblings = Siblings;
class InvalidValue extends StarlingError {
    key;
    data;
    name = "InvalidValue";
    constructor(message, key, data, failure = {}) {
        super(message, failure);
        this.key = key;
        this.data = data;
    }
}
exports.InvalidValue = InvalidValue;
class SomeFailed extends StarlingError {
    errors;
    done;
    name = "SomeFailed";
    constructor(message, errors, done = []) {
        const failures = [...errors.values()];
        super(message, {
            maybeApplied: failures.some((error) => error instanceof StarlingError && error.maybeApplied),
        });
        this.errors = errors;
        this.done = done;
    }
    get keys() {
        return [...this.errors.keys()];
    }
}
exports.SomeFailed = SomeFailed;
