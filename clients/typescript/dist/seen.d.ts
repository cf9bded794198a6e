import { type Attributes } from "./attributes.js";
import { type Answer } from "./core/answer.js";
/** A key as a node shows it. */
export interface Seen {
    readonly key: string;
    /** The ETag, for conditional writes. */
    readonly etag: string | undefined;
    readonly version: string | undefined;
    readonly expires: string | undefined;
    readonly modified?: string | undefined;
    readonly revision?: number | undefined;
    readonly staleness?: number | undefined;
    /** The attributes of the value, or of the latest sibling. */
    readonly attributes?: Attributes | undefined;
    /** The values that are not deleted, none if the key is missing. */
    readonly values: readonly Stored[];
    /** How many versions there are, with deleted ones. */
    readonly versions: number;
    /** The value's encoding, if the platform may have left its bytes as they are. */
    readonly rareEncoding?: string | undefined;
}
/** A value as it is stored. */
export interface Stored {
    readonly bytes: Uint8Array;
    /** Set where the bytes are still encoded. `fetch` decodes the value of a key that has just one. */
    readonly contentEncoding?: string | null | undefined;
    /** Why the bytes could not be unpacked. */
    readonly fault?: string | undefined;
}
/** One of several versions, in JSON. */
interface Version {
    readonly deleted: boolean;
    readonly modified?: string | null | undefined;
    readonly content_type?: string | null;
    readonly meta?: Attributes["meta"];
    readonly content_encoding?: string | null;
    readonly value: string | null;
}
/** A listed key, and the result of a GET in a batch. */
export interface Listed {
    readonly key?: string;
    readonly key64?: string;
    readonly version?: string | null;
    readonly etag?: string;
    readonly expires?: string | null;
    readonly modified?: string | null;
    readonly revision?: number | null;
    readonly staleness?: number;
    readonly content_encoding?: string | null;
    readonly content_type?: string | null;
    readonly meta?: Attributes["meta"];
    readonly value?: string;
    readonly versions?: readonly Version[];
}
/** A key that has no value. */
export declare function nothing(key: string, staleness?: number): Seen;
/** Parses the response to a GET of one key. */
export declare function fromAnswer(key: string, answer: Answer): Seen;
/** Parses an item of a list or a batch. */
export declare function fromListed(listed: Listed, key?: string): Seen;
/** The key that a list names. */
export declare function keyOf(listed: Listed): string;
/** The second argument of `JSON.parse`. */
export type Reviver = (name: string, value: unknown) => unknown;
/** Parses a JSON body. A web server may have responded with 200 and an HTML page instead. */
export declare function parseJson<T>(answer: Answer, reviver?: Reviver): T;
export {};
