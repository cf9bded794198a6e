// The calls of a bucket.
import { Atomic } from "./atomic.js";
import { toStore } from "./attributes.js";
import { changes, wait } from "./changes.js";
import { drop } from "./dropping.js";
import { sendEdit } from "./edits.js";
import { read } from "./entry.js";
import { Conflict } from "./errors.js";
import { nameOf } from "./keys.js";
import { count, keys, list, page } from "./lists.js";
import { check, run } from "./many.js";
import { deletes, found, gets, puts } from "./operations.js";
import { checkKind, checkOptions, TAKEN, } from "./options.js";
import { configure } from "./properties.js";
import { find, findCount, findKeys, findOne, findPage } from "./queries.js";
import { get } from "./reading.js";
import { begin, encode } from "./scope.js";
import { touch } from "./touch.js";
import { update } from "./update.js";
import { conditionOf, write, written } from "./writing.js";
/** Keys with values of one type. Reads return `V`, which includes `undefined` if the bucket has no default. */
export class Bucket {
    scope;
    /** @internal */
    constructor(scope) {
        this.scope = scope;
    }
    /** Reads a key's value; `undefined`, or the bucket's default, if there is none. */
    async value(key, options = {}) {
        return (await this.get(key, options)).value;
    }
    /** Reads a key. A missing one is no error: `exists` is false, and `value` the bucket's default. */
    async get(key, options = {}) {
        const task = this.begin("get", key, options);
        const entry = read(this.scope.kind, await get(this.scope, task, { key, options }));
        // Throws where there is no single value.
        void entry.value;
        return entry;
    }
    /** Overwrites a key. With `replaces`, throws a `Conflict` if the key has changed since that entry. */
    async put(key, value, options = {}) {
        const task = this.begin("put", key, options);
        return this.store(task, { key, value, condition: conditionOf(key, options), options });
    }
    /** Stores a value if there is none. Throws a `Conflict` if there is one. */
    async create(key, value, options = {}) {
        const task = this.begin("create", key, options);
        return this.store(task, { key, value, condition: { "If-None-Match": "*" }, options });
    }
    /** Deletes a key, if it exists. With `replaces`, throws a `Conflict` if the key has changed since that entry. */
    async delete(key, options = {}) {
        const task = this.begin("delete", key, options);
        const condition = conditionOf(key, options);
        await write(this.scope, task, { method: "DELETE", key, condition, options });
    }
    /**
     * Sets how long a value lives from now on, and keeps the value. Returns whether the key exists. With `replaces`,
     * throws a `Conflict` if the key has changed since that entry.
     */
    async touch(key, ttl, options = {}) {
        const task = this.begin("touch", key, options);
        checkKind("ttl", ttl);
        const condition = conditionOf(key, options);
        return touch(this.scope, task, { key, condition, options: { ...options, ttl } });
    }
    /**
     * Reads a key, lets the function modify `value`, and stores it. Retries on a conflict, so the function may run
     * several times and must have no side effects. Its return value is not stored: returning a new value instead of
     * changing `value` throws a `TypeError`. The value keeps its content type and its metadata.
     */
    async update(key, change, options = {}) {
        return update(this.scope, this.begin("update", key, options), { key, change, options });
    }
    /**
     * Changes parts of a JSON object without reading it, and returns the incremented numbers by their paths. The bucket
     * needs the property `documents` or `exact`. Throws a `Conflict` if `expect` or a bound fails, or if the key has changed
     * since the entry in `replaces`.
     */
    async edit(key, edit, options = {}) {
        return sendEdit(this.scope, this.begin("edit", key, options), { key, edit, options });
    }
    /** Adds to the integer at a path such as `"/visits"`, as `edit` does. Returns the new number. */
    async increment(key, path, by = 1, options = {}) {
        const task = this.begin("increment", key, options);
        const edit = { increment: { [path]: by } };
        return (await sendEdit(this.scope, task, { key, edit, options }))[path];
    }
    /**
     * Lists all keys with a prefix, and their values. `start` and `end` are whole keys, including the prefix:
     * `list("ada/", { start: "ada/2026-12-08" })`.
     */
    list(prefix = "", options = {}) {
        return list(this.scope, prefix, options);
    }
    /** The same keys as `list`, without reading their values. */
    keys(prefix = "", options = {}) {
        return keys(this.scope, prefix, options);
    }
    /** Reads one page of the keys with a prefix. `start` and `end` are whole keys, as in `list`. */
    page(prefix = "", options = {}) {
        return page(this.scope, prefix, options);
    }
    /** Counts the keys of `list`, without transferring them. Each page has its own timeout. */
    count(prefix = "", options = {}) {
        return count(this.scope, prefix, options);
    }
    /**
     * The entries that match in an index: `find("by-status", ["paid"], { start: "2026-12" })`. `equal` has the values of the
     * first fields. Entries are sorted by the fields, and a key comes once for each match.
     */
    find(index, equal = [], options = {}) {
        return find(this.scope, { index, equal, options });
    }
    /** The same keys as `find`, without their values. */
    findKeys(index, equal = [], options = {}) {
        return findKeys(this.scope, { index, equal, options });
    }
    /** Some entries of `find`. The page's `next` is the `cursor` of the next ones. */
    findPage(index, equal = [], options = {}) {
        return findPage(this.scope, { index, equal, options });
    }
    /** The first entry of `find`, or `undefined` if nothing matches. */
    findOne(index, equal = [], options = {}) {
        return findOne(this.scope, { index, equal, options });
    }
    /** Counts the entries of `find`, without transferring them. Each page has its own timeout. */
    findCount(index, equal = [], options = {}) {
        return findCount(this.scope, { index, equal, options });
    }
    /** Stores many values, up to 1,000 a request. Throws `SomeFailed` if some could not be stored. */
    async putMany(items, options = {}) {
        const { bucket } = this.scope.kind;
        const operations = puts(this.scope, items, options);
        check(await run(this.scope, { call: "putMany", bucket, operations, options }));
    }
    /** Reads many keys, in their order. Throws `SomeFailed` if some could not be read. */
    async getMany(keys, options = {}) {
        const { bucket } = this.scope.kind;
        const operations = gets(this.scope, keys);
        const all = await run(this.scope, { call: "getMany", bucket, operations, options });
        const entries = await found(this.scope, all, options);
        check(all, entries);
        return entries;
    }
    /** Deletes many keys. Throws `SomeFailed` if some could not be deleted. */
    async deleteMany(keys, options = {}) {
        const { bucket } = this.scope.kind;
        const operations = deletes(this.scope, keys);
        check(await run(this.scope, { call: "deleteMany", bucket, operations, options }));
    }
    /** Deletes all keys, and keeps the bucket's properties. Keys that are written meanwhile may stay. */
    async clear(options = {}) {
        checkOptions("clear", options, TAKEN.clear);
        await this.deleteMany(this.keys("", options), options);
    }
    /** Removes the bucket with its keys and properties for good. Needs every node, and the right `admin`. */
    drop(options = {}) {
        return drop(this.scope, options);
    }
    /**
     * Follows the keys with a prefix, page after page, until the caller stops. Pages may be empty. If nodes fail, it
     * retries on others indefinitely. The bucket needs the property `changes`.
     */
    changes(prefix = "", options = {}) {
        return changes(this.scope, prefix, options);
    }
    /** Waits until a key differs from an entry, and returns its new entry. After `time`, returns `entry` itself. */
    wait(entry, time, options = {}) {
        return wait(this.scope, entry, time, options);
    }
    /** Begins a batch whose operations all take effect, or none does. The bucket must be exact. */
    atomic() {
        return new Atomic(this.scope);
    }
    /**
     * Changes properties of the bucket in the cluster, such as `{ exact: true }`. Returns all of them. A `ttl` may be a
     * number of seconds. Only a real change needs the right `admin`.
     *
     * With `indexes`, it waits until the declared indexes are ready. It throws `Refused` with the code `index-failed` if a
     * unique index finds duplicates, and `Unavailable` with `index-building` if time is up.
     */
    configure(properties, options = {}) {
        return configure(this.scope, properties, options);
    }
    /** In a session: the key's token, for `resume` in another session. `"new"` if there is none. */
    token(key) {
        return this.tokens().ofKey(this.scope.kind.bucket, key);
    }
    /** In a session: continues from a `token` of the key. `"new"` begins again. */
    resume(key, token) {
        this.tokens().resume(this.scope.kind.bucket, key, token);
    }
    tokens() {
        if (this.scope.session)
            return this.scope.session.tokens;
        throw new TypeError("only a session has tokens: open the bucket from client.session()");
    }
    begin(call, key, options) {
        return begin(this.scope, call, `${call} ${nameOf(this.scope.kind.bucket, key)}`, options);
    }
    async store(task, what) {
        const value = encode(this.scope.kind, what.key, what.value);
        const attributes = toStore(what.options, this.scope.kind.codec.contentType);
        try {
            const answer = await write(this.scope, task, { ...what, method: "PUT", value, attributes });
            return written(what.key, what.value, attributes, answer);
        }
        catch (error) {
            const creates = what.condition && "If-None-Match" in what.condition;
            if (!(creates && error instanceof Conflict))
                throw error;
            throw new Conflict(`${task.label}: the key exists already, so nothing was written`, error);
        }
    }
}
