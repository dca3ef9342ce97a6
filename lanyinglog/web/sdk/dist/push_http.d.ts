import type { Canceller, HttpResponse, Signal } from "./platform_types.js";
/** What the push code needs of its client. */
export interface PushContext {
    /** The `ws://` and `wss://` addresses of the nodes that are known now. */
    servers(): string[];
    token?: string | (() => string | Promise<string>);
    timeout: number;
    /** Aborted when the client is closed. */
    signal: Signal;
}
export interface RequestOptions {
    timeout?: number;
    headers?: Record<string, string>;
    signal?: Signal;
    /** Seconds after which one attempt counts as failed. */
    attemptS?: number;
    /** A device's secret, in place of the token. */
    secret?: string;
}
/** Waits for a random time that doubles with `attempt`. Ends early on `signal`, and when the page or app resumes. */
export declare function backOff(attempt: number, signal: Signal, maxS?: number): Promise<void>;
/** Aborts `controller` with `signal`. Returns a function that undoes this. */
export declare function follow(signal: Signal, controller: Canceller): () => void;
export declare class Http {
    readonly context: PushContext;
    /** The node that answered last. */
    private _preferred;
    constructor(context: PushContext);
    /** The nodes' HTTP addresses, in the order in which to try them. */
    origins(): string[];
    /** Sends `body` as JSON to `/v1/push/` + `path`, and returns the JSON of the response. It logs its warnings. */
    call<Result = any>(method: string, path: string, body?: unknown, options?: RequestOptions): Promise<Result>;
    /** Like `call`, and returns what `read` makes of a successful response. Retries until the timeout. */
    request<Result>(method: string, path: string, body: unknown, { timeout, headers, signal, attemptS, secret, }: RequestOptions, read: (response: HttpResponse, connection: Canceller) => Promise<Result>): Promise<Result>;
    private _authorization;
}
