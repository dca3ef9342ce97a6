/**
 * Sends the lines of one queue, one at a time, each under its name.
 *
 * Tabs need no lock, and a frozen one holds up no other. Each sends the same lines in the same order, and the log
 * stores a name once. A busy log forgets names early, and a device's clock may be wrong. So a line that may be stored is
 * first sought in the history of its topic, which depends on neither.
 */
import type { Client } from "../client.js";
import type { Scope } from "./scope.js";
import { type SendQueue } from "./send_queue.js";
export declare class Sender {
    private readonly _queue;
    private readonly _client;
    private readonly _scope;
    private _isSending;
    private _isScheduled;
    private _publishing;
    constructor(_queue: SendQueue, _client: Client, _scope: Scope);
    /** Whether the client is retrying a name that may be forgotten. Its timeout stands still while a device sleeps. */
    get isOverdue(): boolean;
    /** Sends until no line is pending. */
    drain(): Promise<void>;
    drainAfterOtherTab(): Promise<void>;
    private _attempt;
    private _isNext;
    private _resend;
    /**
     * Seeks a line that was removed from the storage in the history, and gives it up if it is not there. It is never
     * resent, because the user may have seen it fail in another tab, and typed it again.
     */
    private _resolveRemoved;
    private _giveUp;
    private _publish;
    /** Confirms `line` if it is among the user's newest. Returns the time before which it may yet be, if any. */
    private _confirmFromHistory;
}
