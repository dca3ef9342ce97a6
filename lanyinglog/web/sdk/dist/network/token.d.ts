/**
 * A client's token. The user may change at any time, so each new connection and each push call asks the application's
 * function. Their attempts at one node after another share that token, until it is refused.
 */
export declare class Tokens {
    private readonly _source;
    private readonly _onOutcome;
    /** What the function has returned last. */
    newest: string | undefined;
    readonly _isGiven: boolean;
    readonly canRenew: boolean;
    /** The newest token, until it is dropped. */
    kept: string | undefined;
    /** How often the function has been called, which is also the number of its last token. */
    calls: number;
    private _fetch;
    private _failure?;
    private _refusedSince;
    /**
     * Takes a token, or a function that returns one. `_onOutcome` gets the function's error when the session has ended,
     * and nothing when the function has returned.
     */
    constructor(_source: string | (() => string | Promise<string>) | undefined, _onOutcome: (error?: Error) => void);
    /** Whether `get` would reuse a token, which may lack a right that the user has now. */
    get isReused(): boolean;
    get(): Promise<string | undefined>;
    /** Asks the function apart from any connection, so a failure changes no state. It then returns nothing. */
    peek(): Promise<string | void>;
    private _noteFailure;
    /** Has the next `get` call the function, unless a call is under way. */
    expire(): void;
    /** Drops the `refused` token unless it has been replaced. Without one it drops any, and a call that hangs. */
    drop(refused?: string): void;
}
