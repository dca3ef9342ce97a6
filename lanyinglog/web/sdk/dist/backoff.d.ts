/** Pauses between retries. They end early when the browser is online or visible again. */
export declare const BACKOFF_S: {
    first: number;
    urgent: number;
    web: number;
};
/** Ends every `sleep` early. */
export declare const wake: () => void;
/** Resolves to true if `wake` ended it. */
export declare function sleep(seconds: number): Promise<boolean>;
/**
 * For a call on something that is closed. A caller that retries at once would otherwise never let timers and events
 * run, and freeze its page.
 */
export declare const nextTurn: () => Promise<unknown>;
/** Exponential backoff with jitter, so that clients do not retry in step. */
export declare class Backoff {
    private readonly _maxS;
    private _next;
    constructor(_maxS: number);
    wait(): Promise<boolean>;
    reset(): void;
}
