/**
 * The user's notifications, read and unread.
 *
 * The inbox's stream decides what is unread. It does not say whether an entry that leaves was read, replaced,
 * withdrawn or cancelled. So such an entry counts as read until the whole list has been fetched again.
 */
import type { Client, ListedEntry } from "../client.js";
import { type FeedSnapshot, FeedStore } from "./feed.js";
import type { Scope } from "./scope.js";
export interface InboxSnapshot extends FeedSnapshot {
    /** The notifications, newest first. */
    readonly notifications: readonly ListedEntry[];
    readonly unread: number;
    readonly isLoaded: boolean;
    /** Marks the shown notifications as read. They then wake no device. */
    markAllRead(): void;
}
export declare class InboxStore extends FeedStore<InboxSnapshot> {
    private _shown;
    protected _follow(client: Client, scope: Scope): Promise<void>;
    private _keepListed;
    private _list;
    private _call;
    private readonly _markAllRead;
    protected _forget(): void;
    protected _makeSnapshot(): InboxSnapshot;
}
