"use strict";
Object.defineProperty(exports, "__esModule", { value: true });
exports.Session = void 0;
const batches_js_1 = require("./batches.js");
const tokens_js_1 = require("./core/tokens.js");
const turns_js_1 = require("./core/turns.js");
const keys_js_1 = require("./keys.js");
const world_js_1 = require("./world.js");
const HEADER = "Starling-Session";
class Session {
    transport;
    tokens = new tokens_js_1.Tokens();
    turns = new turns_js_1.Turns();
    constructor(transport) {
        this.transport = transport;
    }
    async send(bucket, key, request, task) {
        const { waitsUntil, ...immediate } = request;
        const polled = waitsUntil !== undefined && (await this.poll(bucket, key, request, task));
        if (polled)
            return polled;
        return this.inTurn([(0, keys_js_1.keyPath)(bucket, key)], task, async () => {
            const sent = this.tokens.ofKey(bucket, key);
            const answer = await this.sendWith(sent, immediate, task);
            this.tokens.advance(bucket, key, sent, answer.headers.get(HEADER));
            return answer;
        });
    }
    sendBatch(batch, request, task) {
        const { bucket } = batch;
        const paths = batch.operations.map(({ key }) => (0, keys_js_1.keyPath)(bucket, key));
        return this.inTurn(paths, task, async () => {
            const sent = batch.operations.map((one) => ({
                ...one,
                token: this.tokens.ofKey(bucket, one.key),
            }));
            const body = (0, batches_js_1.bodyOf)({ ...batch, operations: sent.map((one) => (0, batches_js_1.withToken)(one, one.token)) });
            const answer = await this.transport.send({ ...request, body }, task);
            const results = (0, batches_js_1.resultsOf)(answer);
            if (results.length !== sent.length)
                return answer;
            for (const [at, { key, token }] of sent.entries()) {
                this.tokens.advance(bucket, key, token, results[at]?.session);
            }
            return answer;
        });
    }
    async sendList(bucket, request, task) {
        const answer = await this.sendWith(this.tokens.ofBucket(bucket) ?? tokens_js_1.NEW, request, task);
        const received = answer.headers.get(HEADER);
        if (received)
            this.tokens.advanceBucket(bucket, received);
        return answer;
    }
    async poll(bucket, key, request, task) {
        const sent = this.tokens.ofKey(bucket, key);
        const answer = await this.sendWith(sent, request, task);
        const isInUse = this.turns.isTaken((0, keys_js_1.keyPath)(bucket, key));
        if (isInUse || this.tokens.ofKey(bucket, key) !== sent)
            return undefined;
        this.tokens.advance(bucket, key, sent, answer.headers.get(HEADER));
        return answer;
    }
    sendWith(token, request, task) {
        const headers = { ...request.headers, [HEADER]: token };
        return this.transport.send({ ...request, headers }, task);
    }
    async inTurn(paths, task, send) {
        const { world } = this.transport;
        const leaves = [];
        const enter = (path) => new Promise((come) => leaves.push(this.turns.enter(path, come)));
        const turn = () => Promise.all(Array.from(new Set(paths), enter));
        try {
            await (0, world_js_1.within)(world, task.remainingMs(world.now()), task.signal, turn).catch((error) => {
                if (error instanceof world_js_1.Cancelled)
                    throw task.cancelled(undefined);
                throw task.outOfTime("Earlier calls of the session used the key", {});
            });
            return await send();
        }
        finally {
            for (const leave of leaves)
                leave();
        }
    }
}
exports.Session = Session;
