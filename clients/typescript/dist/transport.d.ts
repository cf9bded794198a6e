import { type Answer } from "./core/answer.js";
import { type Log } from "./core/nodes.js";
import type { Work } from "./core/pace.js";
import type { Task } from "./core/task.js";
import type { Encoded } from "./values/codec.js";
import { type World } from "./world.js";
/** Text or bytes to encode. `true` is a placeholder for each attempt's timeout. */
export type Parameter = string | Uint8Array | true;
/** A request, to whichever node. */
export interface Request {
    readonly method: string;
    readonly path: string;
    readonly parameters: Readonly<Record<string, Parameter | undefined>>;
    readonly headers?: Readonly<Record<string, string>>;
    readonly body?: Encoded | undefined;
    /** Identifies a write across retries. Reads have no id, because a custom header causes a CORS preflight. */
    readonly id?: string;
    /** Absent if the request's time says nothing about a node. */
    readonly work?: Work | undefined;
    /** Returns the `Starling-Sender` of an edit. It is called for each try, once that try has a connection. */
    readonly sender?: () => string;
    /** Set if the request is not idempotent. It is not retried once a node may have received it. */
    readonly isOnce?: boolean;
    /** Until when a node may wait for a change before it responds. The task's time has to include that. */
    readonly waitsUntil?: number;
    /** The keys that a 412 names, if the request has several. */
    readonly changedKeys?: (answer: Answer) => readonly string[];
    /** Explains a 412, in place of the node's text. */
    readonly conflictText?: ((answer: Answer) => string | undefined) | undefined;
}
/** The nodes of a client, and its connections to them. */
export declare class Transport {
    readonly urls: readonly string[];
    /** Sent with every request. */
    private readonly headers;
    readonly log: Log;
    readonly world: World;
    private readonly nodes;
    private readonly calls;
    private readonly waits;
    private readonly shared;
    private readonly turns;
    private readonly loggedHints;
    /** A stack of the `Starling-Sender` names that no edit uses now. A key keeps a receipt for each name, so few are best. */
    readonly freeSenders: string[];
    constructor(urls: readonly string[], 
    /** Sent with every request. */
    headers: Readonly<Record<string, string>>, log: Log, world: World);
    /** Sends a request until it is answered, or the task's time is up. */
    send(request: Request, task: Task): Promise<Answer>;
    /**
     * Waits briefly for the turn to update this key. Turns only save work, because conditions protect the writes. Returns
     * a function that ends the turn.
     */
    turn(key: string, task: Task): Promise<() => void>;
    /** Logs the hint in the JSON of a response, if it has a new one. */
    logHint({ hint }: {
        readonly hint?: unknown;
    }): void;
    /** Lets time pass between two requests of a task. */
    pause(ms: number, task: Task): Promise<void>;
    /** Returns `undefined` if a retry is needed. */
    private askOneOf;
    private release;
    /** Waits for a connection that no tab uses. Returns its release function, or `undefined` to try other nodes first. */
    private shareWithTabs;
    /** Waits for a connection to one of the nodes; `undefined` if time is up before that. */
    private connect;
    private ask;
    /** The client's headers and the write's id, except headers that the request sets itself, ignoring case. */
    private headersBeside;
    /** Returns a final response, or throws its error. It may send a request, so the call must hold no connection. */
    private finish;
    /**
     * Whether a response proves that no try of a write was applied, and that none will be. Only an exact bucket gives that
     * proof: it looks up the `Idempotency-Key` first, and stores the refusal under it. In other buckets, an earlier try may be
     * on a replica that is out of reach.
     */
    private endsDoubt;
    /** Returns the response if it is final, and `undefined` for a retry. */
    private conclude;
    /** Skips a node until the next round. Throws if the request must not be retried. */
    private passOver;
    /** Asks a node that has failed whether it is ready. */
    private isReady;
}
