/** Reads URLs, in a list or with commas between them. */
export declare function parseNodes(nodes: string | readonly string[], { hasToken }?: {
    hasToken?: boolean | undefined;
}): string[];
