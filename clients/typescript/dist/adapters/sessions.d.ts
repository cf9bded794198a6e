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
/** The keys of one session. */
export declare class StoredSession {
    private readonly bucket;
    private readonly id;
    private readonly defaultTtlMs;
    private readonly live;
    private readonly ended;
    constructor(bucket: Bucket<string, string | undefined>, id: string, defaultTtlMs: number);
    get(): Promise<SessionFields | null>;
    set(json: string): Promise<void>;
    /** Saves a session of Fastify. Throws `ENOENT` unless the stored one has the expected generation. */
    compareAndSet(expected: string, json: string): Promise<void>;
    /** Only extends the expiry, because a slow request may have an outdated cookie. */
    touch(session: SessionFields): Promise<void>;
    /** Writes the marker first. A concurrent save then either sees the marker, or precedes the delete. */
    destroy(): Promise<void>;
    /** Returns the entry that was replaced. */
    private replace;
    /** Reads the marker after `live`: if another logout has deleted the session, its longer marker is then visible. */
    private mark;
    private deleteIfEnded;
    private remainingMs;
    private generationOf;
    private replaced;
}
