/**
 * One search for a connection, to the leader or to any node.
 *
 * It tries each address once in a round, and pauses between rounds. Attempts begin one after another, except that an
 * unknown leader is sought at several nodes at once over TCP. Followers then stay connected and are polled, so that the
 * winner of an election needs no further handshake. An attempt that is overdue lets the next one begin, and goes on.
 *
 * Edges never race, because the nearest would get all clients, and would keep them while its link to the leader is
 * stalled. A client that has used an edge dials them one after another. Any other prefers the one that it dialled
 * first.
 */
import { type Backoff } from "./backoff.js";
import type { Fields } from "../codec.js";
import { NodeConnection } from "./connection.js";
import { type LanyingError } from "../errors.js";
import { type NodeFailure } from "./failure.js";
import type { Link } from "./link.js";
import type { NodeTable } from "./node_table.js";
/** What a search needs of `Servers`, which explains the members. */
export interface Dialer {
    readonly isWeb: boolean;
    readonly _isClosed: boolean;
    readonly removal: LanyingError | undefined;
    readonly link: Link;
    readonly tokens: {
        readonly canRenew: boolean;
        drop(): void;
    };
    readonly _nodes: NodeTable;
    readonly _writesAtEdge: boolean;
    _connect(conn: NodeConnection): Promise<void>;
    _askStatus(conn: NodeConnection): Promise<Fields>;
}
export interface SearchOptions {
    _toLeader: boolean;
    _maySpan: boolean;
    _wanted: () => boolean;
    _backoff: Backoff;
    /** The attempts of all searches of this kind that have no outcome yet, and are not overdue. */
    _pending: Set<NodeConnection>;
    /** The address of the connection that a spare is sought for. */
    _suspect: string | undefined;
    /**
     * Called after each round that has found nothing. It gets the number of rounds in a row in which every node that
     * answered has refused the token or the certificate.
     */
    _onFailedRound: (refusals: number, refusal?: NodeFailure) => void;
}
export declare class Search {
    private readonly _servers;
    private readonly _options;
    /** The attempts that are open, oldest first. */
    private readonly _attempts;
    /** The attempts of this round. */
    private _tried;
    private _isPausing;
    private _refusals;
    private _timeouts;
    /** The attempts that have succeeded. */
    private readonly _usable;
    private _wake;
    /** An attempt that holds up the others only for `HEAD_START_S` and a handshake. */
    private _favourite;
    constructor(_servers: Dialer, _options: SearchOptions);
    /** Tries the nodes until one can be used, and returns its connection. Returns null if that is no longer wanted. */
    _run(): Promise<NodeConnection | null>;
    /** Gives up the handshakes and the calls of the token function that began without a network. */
    private _startOver;
    private get _pending();
    private _awaitsEarlierEdge;
    private _waitForChange;
    /** Begins the attempts that are due, or ends the round. */
    private _advance;
    private _mayDial;
    private _endRound;
    private _pause;
    private _checkOverdue;
    private _attempt;
    /** Waits until the node has the role that is sought. Throws if it is not worth waiting for. */
    private _checkRole;
    private _noteFollower;
    private _record;
    private _forget;
    private _abandon;
}
