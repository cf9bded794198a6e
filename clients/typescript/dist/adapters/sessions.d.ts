import type { Bucket } from "../bucket.js";
/** The fields of a session that the store reads. */
export interface SessionFields {
    readonly cookie?: {
        readonly expires?: Date | string | null | undefined;
    };
    /** Fastify's `regenerate` keeps the id, and changes the generation. */
    readonly __fastifySessionMetadata?: {
        readonly generation: string;
    };
}
/** The keys of one session. Its methods take and return stored JSON, as `toStored` makes it. */
export declare class StoredSession {
    private readonly bucket;
    private readonly id;
    private readonly defaultTtlMs;
    private readonly live;
    private readonly ended;
    constructor(bucket: Bucket<string, string | undefined>, id: string, defaultTtlMs: number);
    /** The session's JSON, unless a marker hides it. */
    visible(json: string, hasEnded: boolean): Promise<string | undefined>;
    /** Returns false if the session has ended or expired. */
    set(json: string): Promise<boolean>;
    /** Saves a session of Fastify. Throws `ENOENT` unless the stored one has the expected generation. */
    compareAndSet(generation: string, json: string): Promise<void>;
    /** Only extends the expiry, because a slow request may have an outdated cookie. */
    touch(session: SessionFields): Promise<void>;
    /** Writes the marker first. A concurrent save then either sees the marker, or precedes the delete. */
    destroy(): Promise<void>;
    /** Returns the entry that was replaced. */
    private replace;
    /** Reads the marker after `live`: if another logout has deleted the session, its longer marker is then visible. */
    private mark;
    private deleteIfEnded;
    private generationOf;
    private replaced;
}
/** The keys of a session's value, and of the marker of its end. */
export declare function keysOf(id: string): [live: string, ended: string];
/** Converts a session to JSON without its id, which Fastify uses as the first generation. */
export declare function toStored(id: string, session: object): string;
/** Reverses `toStored`. */
export declare function fromStored(id: string, json: string): object;
/** How long a session should live from now on. */
export declare function remainingMs({ cookie }: SessionFields, defaultTtlMs: number): number;
/** The generation of a session of Fastify. */
export declare function generationIn(json: string): string | undefined;
