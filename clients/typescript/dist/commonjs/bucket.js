"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Bucket = void 0;
const atomic_js_1 = require("./atomic.js");
const attributes_js_1 = require("./attributes.js");
const changes_js_1 = require("./changes.js");
const dropping_js_1 = require("./dropping.js");
const edits_js_1 = require("./edits.js");
const entry_js_1 = require("./entry.js");
const errors_js_1 = require("./errors.js");
const keys_js_1 = require("./keys.js");
const lists_js_1 = require("./lists.js");
const many_js_1 = require("./many.js");
const operations_js_1 = require("./operations.js");
const options_js_1 = require("./options.js");
const properties_js_1 = require("./properties.js");
const queries_js_1 = require("./queries.js");
const reading_js_1 = require("./reading.js");
const scope_js_1 = require("./scope.js");
const touch_js_1 = require("./touch.js");
const update_js_1 = require("./update.js");
const writing_js_1 = require("./writing.js");
class Bucket {
    scope;
    constructor(scope) {
        this.scope = scope;
    }
    async value(key, options = {}) {
        return (await this.get(key, options)).value;
    }
    async get(key, options = {}) {
        const task = this.begin("get", key, options);
        const entry = (0, entry_js_1.read)(this.scope.kind, await (0, reading_js_1.get)(this.scope, task, { key, options }));
        void entry.value;
        return entry;
    }
    async put(key, value, options = {}) {
        const task = this.begin("put", key, options);
        return this.store(task, { key, value, condition: (0, writing_js_1.conditionOf)(key, options), options });
    }
    async create(key, value, options = {}) {
        const task = this.begin("create", key, options);
        return this.store(task, { key, value, condition: { "If-None-Match": "*" }, options });
    }
    async delete(key, options = {}) {
        const task = this.begin("delete", key, options);
        const condition = (0, writing_js_1.conditionOf)(key, options);
        await (0, writing_js_1.write)(this.scope, task, { method: "DELETE", key, condition, options });
    }
    async touch(key, ttl, options = {}) {
        const task = this.begin("touch", key, options);
        (0, options_js_1.checkKind)("ttl", ttl);
        const condition = (0, writing_js_1.conditionOf)(key, options);
        return (0, touch_js_1.touch)(this.scope, task, { key, condition, options: { ...options, ttl } });
    }
    async update(key, change, options = {}) {
        return (0, update_js_1.update)(this.scope, this.begin("update", key, options), { key, change, options });
    }
    async edit(key, edit, options = {}) {
        return (0, edits_js_1.sendEdit)(this.scope, this.begin("edit", key, options), { key, edit, options });
    }
    async increment(key, path, by = 1, options = {}) {
        const task = this.begin("increment", key, options);
        const edit = { increment: { [path]: by } };
        return (await (0, edits_js_1.sendEdit)(this.scope, task, { key, edit, options }))[path];
    }
    list(prefix = "", options = {}) {
        return (0, lists_js_1.list)(this.scope, prefix, options);
    }
    keys(prefix = "", options = {}) {
        return (0, lists_js_1.keys)(this.scope, prefix, options);
    }
    page(prefix = "", options = {}) {
        return (0, lists_js_1.page)(this.scope, prefix, options);
    }
    count(prefix = "", options = {}) {
        return (0, lists_js_1.count)(this.scope, prefix, options);
    }
    find(index, equal = [], options = {}) {
        return (0, queries_js_1.find)(this.scope, { index, equal, options });
    }
    findKeys(index, equal = [], options = {}) {
        return (0, queries_js_1.findKeys)(this.scope, { index, equal, options });
    }
    findPage(index, equal = [], options = {}) {
        return (0, queries_js_1.findPage)(this.scope, { index, equal, options });
    }
    findOne(index, equal = [], options = {}) {
        return (0, queries_js_1.findOne)(this.scope, { index, equal, options });
    }
    findCount(index, equal = [], options = {}) {
        return (0, queries_js_1.findCount)(this.scope, { index, equal, options });
    }
    async putMany(items, options = {}) {
        const { bucket } = this.scope.kind;
        const operations = (0, operations_js_1.puts)(this.scope, items, options);
        (0, many_js_1.check)(await (0, many_js_1.run)(this.scope, { call: "putMany", bucket, operations, options }));
    }
    async getMany(keys, options = {}) {
        const { bucket } = this.scope.kind;
        const operations = (0, operations_js_1.gets)(this.scope, keys);
        const all = await (0, many_js_1.run)(this.scope, { call: "getMany", bucket, operations, options });
        const entries = await (0, operations_js_1.found)(this.scope, all, options);
        (0, many_js_1.check)(all, entries);
        return entries;
    }
    async deleteMany(keys, options = {}) {
        const { bucket } = this.scope.kind;
        const operations = (0, operations_js_1.deletes)(this.scope, keys);
        (0, many_js_1.check)(await (0, many_js_1.run)(this.scope, { call: "deleteMany", bucket, operations, options }));
    }
    async clear(options = {}) {
        (0, options_js_1.checkOptions)("clear", options, options_js_1.TAKEN.clear);
        await this.deleteMany(this.keys("", options), options);
    }
    drop(options = {}) {
        return (0, dropping_js_1.drop)(this.scope, options);
    }
    changes(prefix = "", options = {}) {
        return (0, changes_js_1.changes)(this.scope, prefix, options);
    }
    wait(entry, time, options = {}) {
        return (0, changes_js_1.wait)(this.scope, entry, time, options);
    }
    atomic() {
        return new atomic_js_1.Atomic(this.scope);
    }
    configure(properties, options = {}) {
        return (0, properties_js_1.configure)(this.scope, properties, options);
    }
    token(key) {
        return this.tokens().ofKey(this.scope.kind.bucket, key);
    }
    resume(key, token) {
        this.tokens().resume(this.scope.kind.bucket, key, token);
    }
    tokens() {
        if (this.scope.session)
            return this.scope.session.tokens;
        throw new TypeError("only a session has tokens: open the bucket from client.session()");
    }
    begin(call, key, options) {
        return (0, scope_js_1.begin)(this.scope, call, `${call} ${(0, keys_js_1.nameOf)(this.scope.kind.bucket, key)}`, options);
    }
    async store(task, what) {
        const value = (0, scope_js_1.encode)(this.scope.kind, what.key, what.value);
        const attributes = (0, attributes_js_1.toStore)(what.options, this.scope.kind.codec.contentType);
        try {
            const answer = await (0, writing_js_1.write)(this.scope, task, { ...what, method: "PUT", value, attributes });
            return (0, writing_js_1.written)(what.key, what.value, attributes, answer);
        }
        catch (error) {
            const creates = what.condition && "If-None-Match" in what.condition;
            if (!(creates && error instanceof errors_js_1.Conflict))
                throw error;
            throw new errors_js_1.Conflict(`${task.label}: the key exists already, so nothing was written`, error);
        }
    }
}
exports.Bucket = Bucket;
