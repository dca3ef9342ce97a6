/**
 * Says that a user has come online or gone offline. Above 1,000 users, `user` is null, and `online` says whether
 * `count` has risen.
 */
export interface PresenceChange {
    user: string | null;
    online: boolean;
    /** The number of users in the newest list. */
    count: number;
}
/** Who is online, and then each change. Use `for await`; leaving the loop closes it. */
export declare class Presence implements AsyncIterableIterator<PresenceChange> {
    private readonly _servers;
    private readonly _filter;
    private readonly _timeout;
    /** Who is online, whether or not the changes were read. Null above 1,000 users. */
    users: ReadonlySet<string> | null;
    /** How many users are online. */
    count: number;
    private _told;
    private _toldCount;
    private _changes;
    private _following;
    private _failure;
    private _readers;
    private _leave;
    private _closed;
    [Symbol.asyncIterator](): this;
    /** Waits for the next change. After an error it may be called again, and continues with the differences. */
    next(): Promise<IteratorResult<PresenceChange, undefined>>;
    return(): Promise<IteratorResult<PresenceChange, undefined>>;
    private _takeChanges;
    private _wake;
    private _start;
    private _follow;
    /** Asks `conn` for updates of the list, and applies each. Returns the id of the request. */
    private _watch;
    /**
     * Applies a node's update to `users` and `count`. Nobody leaves before the node's list is settled: it may lack users
     * who are in their grace period.
     */
    private _apply;
    close(): void;
}
