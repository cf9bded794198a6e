import type { Answer } from "./core/answer.js";
import type { Outgoing } from "./direct.js";
import { type World } from "./world.js";
/** The outcome of one attempt. */
export type Outcome = Answered | Silence;
/** A node has answered. */
export interface Answered {
    readonly kind: "answer";
    readonly answer: Answer;
}
/** No answer, or only a part of it. */
export interface Silence {
    readonly kind: "silence";
    readonly reason: string;
    /** Whether the request may have reached the node all the same. */
    readonly mayHaveArrived: boolean;
    /** Whether the client has rejected the node's certificate. Browsers don't tell. */
    readonly isUntrusted: boolean;
}
/** Sends a request, and reads the answer to its end. Throws `Cancelled`. */
export declare function exchange(world: World, url: string, init: Outgoing, limit: {
    readonly ms: number;
    readonly signal?: AbortSignal | undefined;
}): Promise<Outcome>;
