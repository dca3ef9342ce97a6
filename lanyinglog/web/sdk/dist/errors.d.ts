/** Whether a failed operation may have taken effect. `definite` means that it has not, and never will. */
export type Outcome = "definite" | "unknown";
/** The error class of this package. docs/protocol.md lists the codes. */
export declare class LanyingError extends Error {
    readonly code: string;
    readonly outcome: Outcome;
    /** Where to continue: a seq for `trimmed`, the leader's address for `not_leader`. */
    readonly hint: string | null;
    constructor(code: string, message: string, outcome?: Outcome, 
    /** Where to continue: a seq for `trimmed`, the leader's address for `not_leader`. */
    hint?: string | null);
}
/** Logs an error that would otherwise be invisible, because a page retries forever. */
export declare const warn: (error: unknown) => void;
/** The error for malformed data. It has no details, because only corruption or a bug causes it. */
export declare const damaged: () => LanyingError;
export declare const CLOSED = "the client is closed";
export declare const outcomeUnknown: (message: string) => LanyingError;
export declare const notSent: (message: string) => LanyingError;
export declare const unavailable: (message: string, outcome?: Outcome) => LanyingError;
export declare const badRequest: (message: string) => LanyingError;
export declare const protocolError: (message: string) => LanyingError;
/** Describes `value` for the text of an error, with its type: `5` and `"5"` would look alike. */
export declare const described: (value: unknown) => string;
/** Returns `options` if they are an object. A bare number or text in their place would be ignored. */
export declare function optionsObject<T>(options: T, name: string): T;
/** Whether the log has refused a batch because of its conditions. */
export declare const isRefusal: (error: unknown) => error is LanyingError & {
    hint: string;
};
/** Throws if `options` have a condition other than the `known` one. To ignore it would make the write unconditional. */
export declare function refuseConditions(options: object | undefined, known?: string): void;
export declare function warnOnce(text: string): void;
/** Warns once of each option that `call` does not have. It does not throw, because such calls have always worked. */
export declare function checkOptions(call: string, options: object | undefined, ...known: string[]): void;
