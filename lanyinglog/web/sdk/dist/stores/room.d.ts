/**
 * A room's lines as its user sees them: those from the log, then the user's own that are acknowledged and have not
 * come back yet, and then the unsent ones. A snapshot has each line in only one of these parts.
 *
 * One subscription brings the lines and their deletions in the log's order, so a device that was offline misses neither.
 */
import type { Client } from "../client.js";
import type { ConnectionStore } from "./connection.js";
import { type StoreError } from "./errors.js";
import { type FeedSnapshot, FeedStore } from "./feed.js";
import type { Line } from "./line.js";
import type { Outbox } from "./outbox.js";
import type { ReadMarks } from "./read_marks.js";
import type { Removals } from "./removals.js";
import type { Scope } from "./scope.js";
export interface RoomSnapshot extends FeedSnapshot {
    /** The room's lines, oldest first. Those that are not sent come last. */
    readonly lines: readonly Line[];
    /** Whether the newest lines have arrived. `send` works before that. */
    readonly isLoaded: boolean;
    /** Whether `loadOlder` can add lines. */
    readonly hasOlder: boolean;
    /** The number of other users' lines since `markRead`, up to 100. */
    readonly unread: number;
    /** Adds a pending line. Returns false instead if 100 lines of this room are not sent. */
    send(text: string): boolean;
    /** Removes the failed or unknown line that has this `key`. */
    discard(key: string): void;
    /**
     * Deletes the sent line that has this `key`, for everybody. The line stays, with `isRemoving`, until the log has done
     * that. A failure is the `error` of the line and of the room. A failed line is discarded instead.
     */
    remove(key: string): void;
    loadOlder(): void;
    /** Marks the shown lines as read, on all of the user's devices. Before `isLoaded`, it marks those that load. */
    markRead(): void;
}
export declare class RoomStore extends FeedStore<RoomSnapshot> {
    private readonly _room;
    private readonly _outbox;
    private readonly _marks;
    private readonly _removals;
    private readonly _queue;
    /** How far the user has read this room. It exists once the store has started. */
    private _readMark;
    /** Whether `markRead` waits for the lines. */
    private _isMarkDue;
    private _timeline;
    private _acknowledged;
    private _reading;
    /**
     * The error that reported a gap in the log. It stays after the room has loaded again, because lines that the user saw
     * or awaited may be gone.
     */
    private _gap;
    constructor(connection: ConnectionStore, _room: string, _outbox: Outbox, _marks: ReadMarks, _removals: Removals);
    protected _start(scope: Scope): void;
    protected _restart(): void;
    /** Unlike `_restart`, this does not run when the room is shown again, so a failed removal is still seen then. */
    private readonly _retryAll;
    protected _setError(error: StoreError | null): void;
    protected _follow(client: Client, scope: Scope): Promise<void>;
    /**
     * Loads older lines if they could be unread. The store counts those itself, because a count at a node would cost a
     * request for each new line.
     */
    private _loadUnread;
    private readonly _loadOlder;
    private _prependPage;
    private readonly _send;
    private readonly _discard;
    private readonly _remove;
    /** Where the line `key` was stored, if it has come back from the log or is acknowledged. */
    private _find;
    private _unsent;
    private readonly _markRead;
    /** Moves the read mark to the newest of `lines` that another user wrote. Returns whether any was unread. */
    private _advanceMark;
    protected _forget(): void;
    /**
     * Drops the unsent and acknowledged lines that have come back from the log or never will, and makes the next
     * snapshot. A line may come back before its acknowledgement, or before this tab finds it in the storage.
     */
    protected _notify(): void;
    protected _makeSnapshot(): RoomSnapshot;
}
