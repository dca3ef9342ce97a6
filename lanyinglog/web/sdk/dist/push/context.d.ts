import type { Servers } from "../network/discovery.js";
import type { Signal } from "../platform/types.js";
export interface PushContext {
    servers: Pick<Servers, "addresses" | "link" | "noteFailure" | "tokens"> & Partial<Pick<Servers, "noteRefusal">>;
    timeout: number;
    /** Aborted when the client is closed. */
    signal: Signal;
    /**
     * The client's own `pause` and `sleep`, from `network/backoff.ts`. The copies in the push code do not hear of
     * `client.wake()`.
     */
    pause?(seconds: number, signal: Signal): Promise<void>;
    sleep?(seconds: number, signal: Signal): Promise<void>;
}
export declare function withPauses(context: PushContext): Required<PushContext>;
