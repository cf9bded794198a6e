// Sends the requests of a session with their tokens. Requests for one key are serialized: if two ran concurrently,
// neither token would cover the other request.
import { bodyOf, resultsOf, withToken } from "./batches.js";
import { NEW, Tokens } from "./core/tokens.js";
import { Turns } from "./core/turns.js";
import { keyPath } from "./keys.js";
import { Cancelled, within } from "./world.js";
const HEADER = "Starling-Session";
/** The tokens and the queues of one session. */
export class Session {
    transport;
    tokens = new Tokens();
    turns = new Turns();
    constructor(transport) {
        this.transport = transport;
    }
    /** Sends a request for one key. */
    async send(bucket, key, request, task) {
        const { waitsUntil, ...immediate } = request;
        const polled = waitsUntil !== undefined && (await this.poll(bucket, key, request, task));
        if (polled)
            return polled;
        return this.inTurn([keyPath(bucket, key)], task, async () => {
            const sent = this.tokens.ofKey(bucket, key);
            const answer = await this.sendWith(sent, immediate, task);
            this.tokens.advance(bucket, key, sent, answer.headers.get(HEADER));
            return answer;
        });
    }
    /** Sends a request with the batch as its body. */
    sendBatch(batch, request, task) {
        const { bucket } = batch;
        const paths = batch.operations.map(({ key }) => keyPath(bucket, key));
        return this.inTurn(paths, task, async () => {
            const sent = batch.operations.map((one) => ({
                ...one,
                token: this.tokens.ofKey(bucket, one.key),
            }));
            const body = bodyOf({ ...batch, operations: sent.map((one) => withToken(one, one.token)) });
            const answer = await this.transport.send({ ...request, body }, task);
            const results = resultsOf(answer);
            if (results.length !== sent.length)
                return answer;
            for (const [at, { key, token }] of sent.entries()) {
                this.tokens.advance(bucket, key, token, results[at]?.session);
            }
            return answer;
        });
    }
    /** Sends the request for a page of an exact bucket. */
    async sendList(bucket, request, task) {
        const answer = await this.sendWith(this.tokens.ofBucket(bucket) ?? NEW, request, task);
        const received = answer.headers.get(HEADER);
        if (received)
            this.tokens.advanceBucket(bucket, received);
        return answer;
    }
    /** Waits for a change outside the queue. Returns `undefined` if another call may have seen a later state. */
    async poll(bucket, key, request, task) {
        const sent = this.tokens.ofKey(bucket, key);
        const answer = await this.sendWith(sent, request, task);
        const isInUse = this.turns.isTaken(keyPath(bucket, key));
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
        // A batch enters all its queues at one moment, so two batches never wait for each other.
        const turn = () => Promise.all(Array.from(new Set(paths), enter));
        try {
            await within(world, task.remainingMs(world.now()), task.signal, turn).catch((error) => {
                if (error instanceof Cancelled)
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
