import { type Answer } from "./core/answer.js";
import { type Log } from "./core/nodes.js";
import type { Task } from "./core/task.js";
import type { Encoded } from "./values/codec.js";
import { type World } from "./world.js";
/** A text, or any bytes, to be encoded; `true` stands for the time of each try. */
export type Parameter = string | Uint8Array | true;
/** A request, to whichever node. */
export interface Request {
    readonly method: string;
    readonly path: string;
    readonly parameters: Readonly<Record<string, Parameter | undefined>>;
    readonly headers?: Readonly<Record<string, string>>;
    readonly body?: Encoded | undefined;
    /** Names a write, for all its tries. Reads have none: a header of ours would cost browsers a preflight. */
    readonly id?: string;
    /** Returns the `Starling-Sender` of an edit. It is called for each try, once that try has a connection. */
    readonly sender?: () => string;
    /** Whether it may have a second effect if it is sent again: then it is not, once a node may have got it. */
    readonly isOnce?: boolean;
    /** Until when a node may wait for a change before it responds. The task's time has to include that. */
    readonly waitsUntil?: number;
    /** The keys that a 412 names, if the request has several. */
    readonly changedKeys?: (answer: Answer) => readonly string[];
}
/** The nodes of a client, and its connections to them. */
export declare class Transport {
    readonly urls: readonly string[];
    /** Those of every request. */
    private readonly headers;
    readonly log: Log;
    readonly world: World;
    private readonly nodes;
    private readonly calls;
    private readonly waits;
    private readonly shared;
    private readonly turns;
    /** A stack of the `Starling-Sender` names that no edit uses now. A key keeps a receipt for each name, so few are best. */
    readonly freeSenders: string[];
    constructor(urls: readonly string[], 
    /** Those of every request. */
    headers: Readonly<Record<string, string>>, log: Log, world: World);
    /** Sends a request until it is answered, or the task's time is up. */
    send(request: Request, task: Task): Promise<Answer>;
    /**
     * Waits for the turn of an update of this key, but not for long: it only saves work, as conditions protect the writes.
     * Returns what ends it.
     */
    turn(key: string, task: Task): Promise<() => void>;
    /** Lets time pass between two requests of a task. */
    pause(ms: number, task: Task): Promise<void>;
    /** Returns nothing where another try has to follow. */
    private askOneOf;
    private release;
    /** Waits until other tabs leave a connection free. Returns what gives it back; `undefined` if other nodes go first. */
    private shareWithTabs;
    /** Waits for a connection to one of the nodes; `undefined` if time is up before that. */
    private connect;
    private ask;
    /** The general headers and the write's name, without those that a request has by itself, in whatever case. */
    private headersBeside;
    /** Says what an answer means: it is returned, thrown, or followed by another try. */
    private conclude;
    /** Leaves a node to the next round. Throws if there must be no other try. */
    private passOver;
    /** Asks a node that has failed whether it is ready. */
    private isReady;
}
