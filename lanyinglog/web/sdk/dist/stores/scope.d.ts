/** The lifetime of some work, and what ends with it. Mini programs have no `AbortController`. */
export declare class Scope {
    isEnded: boolean;
    private readonly _cleanups;
    /** Calls `cleanup` at the end, or at once if that has passed. Returns a function that withdraws it. */
    onEnd(cleanup: () => void): () => void;
    /** A scope that ends with this one at the latest. */
    child(): Scope;
    /** Waits for `seconds`, or until the scope ends. */
    sleep(seconds: number): Promise<void>;
    end(): void;
}
