import expressSession from "express-session";
import { type Duration } from "../options.js";
import { type Nodes } from "./backend.js";
/** The options of a `SessionStore`. */
export interface SessionStoreOptions {
    /** `"express-sessions"` by default. */
    readonly bucket?: string | undefined;
    /** The lifetime of an idle session whose cookie has no expiry: `"1d"` by default. */
    readonly ttl?: Duration | undefined;
}
type Callback = (error: unknown, session?: any) => void;
/** Keeps sessions in Starling. A destroyed session stays destroyed, even if a slower request saves it. */
export declare class SessionStore extends expressSession.Store {
    private readonly backend;
    private readonly ttlMs;
    /** When the sessions expire that were read last, by their ids. */
    private readonly expiries;
    constructor(nodes: Nodes, options?: SessionStoreOptions);
    get(id: string, callback: Callback): void;
    set(id: string, session: object, callback?: Callback): void;
    /** For Fastify. Fails with the code `ENOENT` if the session was destroyed or regenerated. */
    compareAndSet(id: string, generation: string, session: object, callback?: Callback): void;
    touch(id: string, session: object, callback?: Callback): void;
    destroy(id: string, callback?: Callback): void;
    private find;
    private write;
    private change;
    private use;
}
export {};
