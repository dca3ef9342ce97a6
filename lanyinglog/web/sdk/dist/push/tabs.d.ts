/**
 * Decides which of a user's tabs stream the inbox, since a browser opens only six HTTP/1.1 connections to a host.
 *
 * The visible tabs do, and the one that holds a lock. They tell the others when to fetch the list. No entry passes
 * between tabs, so each sees only what its own token allows.
 */
import type { Signal } from "../platform/types.js";
export declare class Tabs {
    private _hasLock;
    private _channel;
    private _turn;
    private _isStreaming;
    private readonly _closed;
    constructor(signal: Signal);
    /** Whether this tab streams now, and a signal for when that changes, or when it should fetch the list again. */
    nextTurn(): [isStreaming: boolean, ended: Signal];
    /** Joins the other tabs that have the inbox `name`. Only the first call counts. */
    join(name: string): void;
    announceChange(): void;
    private _shouldStream;
    private _review;
}
