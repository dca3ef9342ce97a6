/** A line for each of a few frames, with the innermost last. It is empty if the thrown value has no stack. */
export declare function traceOf(error: unknown): string;
