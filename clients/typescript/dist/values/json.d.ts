/** The JSON of a value. Throws a `TypeError` that names the part which JSON can't hold. */
export declare function writeJson(value: unknown): string;
/** The value of a JSON text. Throws a `TypeError` where it has a number that JavaScript would change. */
export declare function readJson(text: string): unknown;
/** A reviver for `JSON.parse` that turns the integers beyond 2^53 into bigints. */
export declare function keepIntegers(_: string, value: unknown, context?: {
    source?: string;
}): unknown;
