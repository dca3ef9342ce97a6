/** Whether a failed operation may have taken effect. `definite` means that it has not, and never will. */
export type Outcome = "definite" | "unknown";
/** The error class of this package. docs/protocol.md lists the codes. */
export declare class LanyingError extends Error {
    readonly code: string;
    readonly outcome: Outcome;
    /**
     * Where to continue: the leader's address for `not_leader`, or a seq for `trimmed` unless only some of the topics
     * have expired.
     */
    readonly hint: string | null;
    constructor(code: string, message: string, outcome?: Outcome, 
    /**
     * Where to continue: the leader's address for `not_leader`, or a seq for `trimmed` unless only some of the topics
     * have expired.
     */
    hint?: string | null);
}
/** Logs an error that would otherwise be invisible, because a page retries forever. */
export declare const warn: (error: unknown) => void;
/** The error for malformed data. It has no details, because only corruption or a bug causes it. */
export declare const damaged: () => LanyingError;
export declare const CLOSED = "the client is closed";
export declare const outcomeUnknown: (message: string) => LanyingError;
/** `refusal` with the outcome unknown, because an earlier attempt of its request has got no reply. */
export declare const afterLostReply: ({ code, message, hint }: LanyingError) => LanyingError;
export declare const notSent: (message: string) => LanyingError;
export declare const unavailable: (message: string, outcome?: Outcome) => LanyingError;
export declare const badRequest: (message: string) => LanyingError;
export declare const protocolError: (message: string) => LanyingError;
/** Describes `value` for the text of an error, with its type: `5` and `"5"` would look alike. */
export declare const described: (value: unknown) => string;
/**
 * Returns `options`, or throws unless they are absent or an object with only the `known` names, which spaces separate.
 * To ignore an option would make a write unconditional, a read stale, or a delayed message due at once.
 */
export declare function checkOptions<T>(options: T, known?: string): T;
/** Returns `list`, or throws unless it is one. A text would count as a list of its letters. */
export declare function checkList<T>(name: string, list: Iterable<T>): Iterable<T>;
/** Whether the log has refused a batch because of its conditions. */
export declare const isRefusal: (error: unknown) => error is LanyingError & {
    hint: string;
};
export declare function warnOnce(text: string): void;
