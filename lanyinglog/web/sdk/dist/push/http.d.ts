import type { Canceller, HttpResponse, Signal } from "../platform/types.js";
import { type PushContext } from "./context.js";
export interface RequestOptions {
    timeout?: number;
    headers?: Record<string, string>;
    accept?: string;
    signal?: Signal;
    /** Seconds after which one attempt counts as failed. */
    attemptS?: number;
    /** Seconds for which the request asks the node to wait. */
    waitS?: number;
    /** A device's secret, in place of the token. */
    secret?: string;
}
/** How long one attempt to list an inbox may take. A full one takes a while on a slow link. */
export declare const LIST_S_MAX = 60;
/** Has the whole client avoid a request's node. `silentS` is how long it was silent, if that was its failure. */
export type Leave = (why: string, silentS: number) => void;
export declare class Http {
    /**
     * A number by whose hash a proxy keeps the client at one node, until that fails. It goes into `Accept`, which CORS
     * allows.
     */
    private _affinity;
    /** The token of the latest request that had one. */
    lastToken: string;
    readonly context: Required<PushContext>;
    constructor(context: PushContext);
    /** Pauses for a time that doubles with `attempt`. */
    backOff(attempt: number, signal: Signal, maxS?: number): Promise<void>;
    /** The nodes' HTTP addresses, in the order in which to try them. */
    origins(): string[];
    private _leave;
    /** Sends `body` as JSON to `/v1/push/` + `path`, and returns the JSON of the response. It logs its warnings. */
    call<Result = any>(method: string, path: string, body?: unknown, options?: RequestOptions): Promise<Result>;
    /**
     * Sends a request as `call` does, and returns what `read` makes of a successful response. Retries until the timeout.
     */
    request<Result>(method: string, path: string, body: unknown, { timeout, headers, accept, signal, attemptS, waitS, secret, }: RequestOptions, read: (response: HttpResponse, connection: Canceller, leave: Leave) => Promise<Result>): Promise<Result>;
    private _token;
}
