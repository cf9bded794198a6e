import type { AnswerHeaders } from "./world.js";
/** The content type and the metadata of a value. */
export interface Attributes {
    /** The content type. A write without one stores that of the bucket's format. */
    readonly contentType?: string | undefined;
    /** Texts that are stored with the value. Their names are stored in lower case. */
    readonly meta?: Readonly<Record<string, string>> | undefined;
}
/** The attributes that a write stores. */
export interface StoredAttributes extends Attributes {
    readonly contentType: string;
    readonly meta: Readonly<Record<string, string>>;
}
/** Completes the attributes of a write. Throws a `TypeError` for wrong ones. */
export declare function toStore({ contentType, meta }: Attributes, usualType: string): StoredAttributes;
/** The headers of a PUT. */
export declare function headersOf({ contentType, meta }: StoredAttributes): Record<string, string>;
/** Reads the headers of the response to a GET. */
export declare function attributesIn(headers: AnswerHeaders): Attributes;
