/**
 * Formats a few frames of the stack of `error`, one on a line, with the innermost last. It is empty if the thrown value
 * has no stack.
 */
export declare function traceOf(error: unknown): string;
