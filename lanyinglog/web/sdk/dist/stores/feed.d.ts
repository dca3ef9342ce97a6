/** A store that follows something in the cluster. It begins again after an outage or a gap, and stops at a refusal. */
import type { Client } from "../client.js";
import type { ConnectionStore } from "./connection.js";
import { type StoreError } from "./errors.js";
import type { Scope } from "./scope.js";
import { LazyStore } from "./store.js";
export interface FeedSnapshot {
    readonly error: StoreError | null;
    /** Clears `error`, and loads again. A store that was refused, as with `forbidden`, waits for this. */
    retry(): void;
}
export declare abstract class FeedStore<Snapshot> extends LazyStore<Snapshot> {
    private readonly _connection;
    protected _error: StoreError | null;
    private _following;
    constructor(_connection: ConnectionStore);
    /** Loads the present state, and applies changes until `scope` ends. */
    protected abstract _follow(client: Client, scope: Scope): Promise<void>;
    protected abstract _forget(): void;
    protected readonly _retry: () => void;
    protected _start(scope: Scope): void;
    protected _restart(): void;
    private _followOnce;
    protected _setError(error: StoreError | null): void;
}
