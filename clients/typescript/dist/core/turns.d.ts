/** The lines of all keys that are being updated. Whoever is first in a line has its turn. */
export declare class Turns {
    private readonly lines;
    isTaken(key: string): boolean;
    /** Takes the last place in a key's line, and calls `come` when its turn has come. Returns what gives the place up. */
    enter(key: string, come: () => void): () => void;
}
