/** A user's inbox as a list, and as an async iterator of what is unread, oldest first, and then what arrives. */
import type { Action } from "./notification.js";
import type { Canceller, Signal } from "../platform/types.js";
import { type Http } from "./http.js";
export interface InboxOptions {
    /** How many seconds the iterator, and an entry's `confirm` and `open`, wait for a node. The default is for ever. */
    timeout?: number;
    /** An `AbortSignal` that closes the inbox. */
    signal?: Signal;
    /** Called once everything that was unread at the start has been yielded, and again after each reconnect. */
    onCurrent?: () => void;
    /** Called when an entry that was yielded is read, here or on another device, or is replaced, withdrawn or cancelled. */
    onRemoved?: (id: string) => void;
}
export interface InboxEntry {
    id: string;
    title: string;
    body?: string;
    url?: string;
    data?: Record<string, unknown>;
    category?: string;
    /** A key by which it replaces an earlier entry that has the same. */
    collapse?: string;
    image?: string;
    actions?: Action[];
    /** The providers whose devices it wakes, if not all. Leave out another app's entry, and do not confirm it. */
    providers?: string[];
    broadcast: boolean;
    /** When it was sent, in seconds since the epoch. `time` is the same moment. */
    created: number;
    time: Date;
    /** Marks it as read. No device is woken for it afterwards, and no later `inbox()` yields it. */
    confirm(): Promise<void>;
    /** Like `confirm`, and reports that the user opened it, or its button with the id `action`. */
    open(action?: string): Promise<void>;
}
export interface ListedEntry extends InboxEntry {
    /** Whether it had been read, on any device, when it was listed. */
    read: boolean;
}
export interface NotificationsOptions {
    /** How many seconds the call, and an entry's `confirm` and `open`, wait for a node. The default is the client's. */
    timeout?: number;
}
export declare function listInbox(http: Http, { timeout }: NotificationsOptions): Promise<ListedEntry[]>;
/**
 * Yields the unread entries, and then each new one. It reconnects for ever, until it or the client is closed, or an
 * error that a retry can't fix.
 */
export declare function followInbox(http: Http, options: InboxOptions, closed: Canceller): AsyncGenerator<InboxEntry, void, undefined>;
