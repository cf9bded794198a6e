import { type Batch } from "./batches.js";
import type { Answer } from "./core/answer.js";
import type { Task } from "./core/task.js";
import { Tokens } from "./core/tokens.js";
import { type Key } from "./keys.js";
import type { Request, Transport } from "./transport.js";
/** The tokens and the queues of one session. */
export declare class Session {
    private readonly transport;
    readonly tokens: Tokens;
    private readonly turns;
    constructor(transport: Transport);
    /** Sends a request for one key. */
    send(bucket: string, key: Key, request: Request, task: Task): Promise<Answer>;
    /** Sends a request with the batch as its body. */
    sendBatch(batch: Batch, request: Request, task: Task): Promise<Answer>;
    /** Sends the request for a page of an exact bucket. */
    sendList(bucket: string, request: Request, task: Task): Promise<Answer>;
    /** Waits for a change outside the queue. Returns `undefined` if another call may have seen a later state. */
    private poll;
    private sendWith;
    private inTurn;
}
