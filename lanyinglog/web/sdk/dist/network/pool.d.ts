/**
 * Connections that many subscriptions, or many requests to the leader, share.
 *
 * A user takes a slot of a connection, and waits in line if none is free. Connections open one at a time as they are
 * needed, and close with their last user, or `LINGER_S` later if they lead to the leader. A user that fails at a node
 * retires its connections: they get no new users, and the others are not disturbed.
 */
import { type NodeConnection } from "./connection.js";
import { type NodeFailure } from "./failure.js";
/**
 * The share of a slot that a publish or a small delayed message takes. `REQUESTS_MAX` does not apply to those, so 64 of
 * them share a connection.
 */
export declare const PUBLISH_SLOTS: number;
/** The longest body of a request that does not count as large. */
export declare const SMALL_BYTES_MAX: number;
/** What a pool needs of `Servers`. */
interface Connector {
    open(toLeader: boolean, wanted: () => boolean, maySpan?: boolean, hasAsked?: boolean): Promise<NodeConnection | null>;
    _noteFailure(failure: NodeFailure, toLeader: boolean): void;
}
export declare class Pool {
    private readonly _servers;
    private readonly _toLeader;
    /** In apps: the connection that has opened last. */
    newest?: NodeConnection;
    private readonly _usage;
    private readonly _waiters;
    private _isOpening;
    private _openings;
    private _checkAt;
    private _timer;
    constructor(_servers: Connector, _toLeader: boolean);
    /**
     * Takes a slot, which must be released. Returns null if `wanted` turns false first. Throws as `Servers.open` does.
     * The connection's `_tokenNumber` is above `newerThan`.
     */
    acquire(wanted: () => boolean, newerThan?: number, slots?: number): Promise<NodeConnection | null>;
    /**
     * Gives a slot back, and ends the subscription `request`, if there is one. Its slot is free only when the node has
     * confirmed that end.
     */
    release(conn: NodeConnection, request?: number, slots?: number): void;
    /**
     * Records `error` for the node of `conn`, and gives its connections no new users. These go to another node, if there
     * is one.
     */
    retire({ address, _isOpen, _isSilent }: NodeConnection, error: unknown): void;
    private _serve;
    private get _awaitsSpare();
    private _closesAt;
    private _scheduleCheck;
    private _check;
    private _dropUnwanted;
    private _open;
    private _isAwaited;
}
/** Waits for `reply`, or throws when `wanted` turns false. Closing a shared connection instead would hit others. */
export declare function whileWanted<T>(reply: Promise<T>, wanted: () => boolean): Promise<T>;
export {};
