import type { Signal } from "../platform/types.js";
export declare const BACKOFF_S: {
    first: number;
    urgent: number;
    web: number;
};
export declare let resumedAt: number;
export declare function resetBackoffs(isNetworkNew?: boolean): void;
/** Ends each `sleep` that has no signal, so that its caller notices what has been closed. */
export declare function wake(): void;
/** Sets a timer that does not keep a Node.js process alive. */
export declare function setBackgroundTimer(work: () => void, ms: number): ReturnType<typeof setTimeout>;
/** Waits for `seconds`. It ends early on `signal`, and when the page resumes. */
export declare function sleep(seconds: number, signal?: Signal, setTimer?: typeof setBackgroundTimer): Promise<void>;
export declare const longestPauseS: () => number;
/** Waits before a retry for up to `seconds`, with jitter, so that clients do not retry in step. */
export declare function pause(seconds: number, signal?: Signal): Promise<void>;
/**
 * Waits for the next turn of the event loop, before a call on something that is closed fails. A caller that retries at
 * once would otherwise never let timers and events run, and freeze its page.
 */
export declare const nextTurn: () => Promise<unknown>;
/** Waits between retries, twice as long each time, up to `_maxS`. */
export declare class Backoff {
    private readonly _maxS;
    private _next;
    constructor(_maxS: number);
    wait(signal?: Signal, leftS?: number): Promise<void>;
    reset(): void;
}
