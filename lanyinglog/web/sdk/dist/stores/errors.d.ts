/** Sorts errors by what a store does next. It goes by their fields, because each build of the client has its own class. */
/** A `LanyingError` of the client, an error of the stores, or whatever the token function has thrown. */
export interface StoreError extends Error {
    readonly code?: string;
    readonly outcome?: "definite" | "unknown";
}
export declare function storeError(code: string, message: string, outcome?: StoreError["outcome"]): StoreError;
/** Turns whatever was thrown into an error with a message. `wx` throws `{ errMsg }`. */
export declare function asError(thrown: any): StoreError;
/** Whether the log no longer continues what a store has read. */
export declare function isGap(error: StoreError): boolean;
/** Whether the call had no effect, for a reason that waiting does not remove. */
export declare function isRefusal(error: StoreError): boolean;
