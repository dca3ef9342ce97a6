import { type NodeConnection } from "./connection.js";
import type { NodeFailure } from "./failure.js";
export declare class Reachability {
    private readonly _onChange;
    private readonly _keepTrying;
    /** The connections that have a user. */
    readonly _connections: Set<NodeConnection>;
    /** The attempts to connect. Those to the leader have their own limit, so no publisher waits for subscriptions. */
    readonly _pending: Set<NodeConnection>;
    /** How many users wait for a connection. */
    _seekers: number;
    /** Why a connection is missing. */
    _failure: NodeFailure | undefined;
    /** Why the last attempt to get it has failed. A connection that was lost, and is replaced at once, leaves none. */
    _failedAttempt: NodeFailure | undefined;
    /** Since when a connection has been sought in vain. */
    _unreachableSince: number;
    private _timer;
    /**
     * Takes two callbacks. `_onChange` is called at each update. `_keepTrying` is called when no user tries any more, and
     * returns whether the client itself does.
     */
    constructor(_onChange: () => void, _keepTrying: () => boolean);
    /** Why a connection is missing or silent. */
    get _cause(): NodeFailure | undefined;
    /**
     * Whether any connection is not silent. A node that takes no further connection may still serve those that it has.
     */
    get _canServe(): boolean;
    _noteUnreachable(): void;
    _noteReached(): void;
    /**
     * Reports a change, and starts or stops the timer that notices when no user tries any more. Call it after each change
     * of a field.
     */
    _update(): void;
    private _onAbandoned;
}
