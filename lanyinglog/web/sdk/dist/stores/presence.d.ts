/** The users who subscribe to a topic. */
import type { Client } from "../client.js";
import type { ConnectionStore } from "./connection.js";
import { type FeedSnapshot, FeedStore } from "./feed.js";
import type { Scope } from "./scope.js";
export interface PresenceSnapshot extends FeedSnapshot {
    /** The users' names, sorted. It is empty above 1,000 users, and for a user who may not see names. */
    readonly users: readonly string[];
    readonly count: number;
}
export declare class PresenceStore extends FeedStore<PresenceSnapshot> {
    private readonly _filter;
    private _presence;
    constructor(connection: ConnectionStore, _filter: string);
    protected _follow(client: Client, scope: Scope): Promise<void>;
    protected _forget(): void;
    protected _makeSnapshot(): PresenceSnapshot;
}
