/**
 * Server discovery: connects to the leader of one log or to any of its nodes, and checks that they belong to it.
 *
 * Over TCP, each node reports the others. A browser gets its addresses from the page, and reaches the leader through any
 * of them. `NodeTable` orders the addresses, `Search` tries them, and `Spares` replaces connections that fall silent.
 */
import { Backoff } from "./backoff.js";
import { type Fields } from "../codec.js";
import { LanyingError, type Outcome } from "../errors.js";
import { NodeConnection, type Credentials } from "./connection.js";
import { type FailureKind, type NodeFailure } from "./failure.js";
import { SeenSeqs } from "../lineage.js";
import { Link } from "./link.js";
import { NodeTable } from "./node_table.js";
import { Pool } from "./pool.js";
import { type LogInfo } from "../routes.js";
import type { StateReporter } from "./state.js";
import { Tokens } from "./token.js";
/** What a call needs of its log. A write needs the leader too. */
export declare const enum Need {
    anyNode = 0,
    leader = 1,
    write = 2
}
/** A key in the options of a call that is a step of an earlier one, and so does not fail fast. */
export declare const HAS_BEGUN: unique symbol;
export declare const hasBegun: (options?: object) => boolean;
interface Resource {
    close(): void;
    probe?(hasResumed: boolean): void;
}
/** What the servers of one log need of `Logs`, which keeps the routes of all. */
export interface RouteKeeper {
    readonly main: Servers;
    readonly _hasRoutes: boolean;
    readonly _reporter: StateReporter;
    /** After how many seconds without a node calls fail fast. Infinite if they never do. */
    readonly _failFastAfter: number;
    readonly _closesIdle: boolean;
    learn(conn: NodeConnection, version?: number): Promise<void>;
    refresh(): Promise<void>;
}
export declare class Servers {
    private readonly _credentials;
    private readonly _logs;
    /** The description of the log. Absent for `main`. */
    readonly route?: LogInfo | undefined;
    readonly _nodes: NodeTable;
    /** Whether the last connection to the leader went through an edge. */
    _writesAtEdge: boolean;
    readonly isWeb: boolean;
    readonly _closesIdle: boolean;
    /** The name of the log. */
    readonly log: string;
    _isClosed: boolean;
    /** The error for all users of the log, once it has been removed. */
    removal: LanyingError | undefined;
    readonly tokens: Tokens;
    /** Open connections, subscriptions and workers, which close with the client. */
    readonly resources: Set<Resource>;
    readonly seen: SeenSeqs;
    readonly link: Link;
    /** The connections of all subscriptions. */
    readonly pool: Pool;
    private readonly _leaderPool;
    /**
     * The leader's connections for large requests, which would hold up all behind them. Apps have too few sockets to keep
     * those apart.
     */
    private readonly _largePool;
    private readonly _spares;
    private readonly _leader;
    private readonly _anyNode;
    private _tokenError;
    private _cluster;
    private _lineage;
    /** The address and name of each node that has answered with that history. */
    private _holders;
    constructor(addresses: string[], _credentials: Credentials, _logs: RouteKeeper, 
    /** The description of the log. Absent for `main`. */
    route?: LogInfo | undefined);
    private _newReachability;
    private _reachability;
    /** The addresses of the nodes: those that were given, and those that nodes have named. */
    get addresses(): string[];
    /**
     * Whether a new connection may be allowed what `error` has refused, because it will get a new token. `calls` is an
     * earlier value of `tokens.calls`: a token that has been fetched since is new enough, so that refused callers share it.
     */
    _mayGainRight(error: unknown, calls?: number): boolean;
    /** Registers `resource` to be closed with the client. Throws if the client is already closed. */
    enter(resource: Resource): void;
    /** Returns a new backoff. An `urgent` one, for calls that a user awaits, has a lower maximum. */
    backoff(urgent: boolean): Backoff;
    /**
     * Connects to the leader or to any node. Returns null if `wanted` turns false first, and throws `bad_token` or `unknown_log`.
     * With `maySpan`, the connection may create a group whose filters also match topics of other logs.
     * It gets a new token, unless the caller `hasAsked` for one already.
     */
    open(toLeader: boolean, wanted: () => boolean, maySpan?: boolean, hasAsked?: boolean): Promise<NodeConnection | null>;
    private _search;
    /** Records what becomes of a connection that has a user, and has it replaced if it falls silent. */
    private _track;
    private _noteAnswer;
    /**
     * Starts the time without a leader, and that without any node. One failure may mean that the whole log is down, and
     * `_keepTrying` finds out before any call fails fast.
     */
    private _noteUnreachable;
    /** Whether calls may fail fast. Those with a token that is refused get that error instead. */
    private get _mayFailFast();
    /**
     * Seeks a connection in the background if calls may fail fast, and returns whether it does. Calls that fail fast seek
     * none themselves.
     */
    private _keepTrying;
    /** Returns a promise of an error if a new call must fail fast, and otherwise nothing. */
    _failFast(need: Need): Promise<never> | undefined;
    _token(): Promise<string | undefined>;
    private _noteTokenOutcome;
    /** Records that the nodes refuse the token over HTTP, or without a `refusal`, that one has accepted it. */
    noteRefusal(refusal?: NodeFailure): void;
    /** Opens `conn` with a token. Throws unless its node serves this log. */
    _connect(conn: NodeConnection): Promise<void>;
    /** Asks the node for its status. Over TCP, it also learns the other nodes, and which of them leads. */
    _askStatus(conn: NodeConnection): Promise<Fields>;
    /**
     * Throws if the node belongs to another cluster or history, and otherwise learns its eras and the other nodes' web
     * addresses. The user's list may mix two clusters by mistake. A cluster restored from a backup replaces the original.
     */
    private _checkCluster;
    private _checkRoutes;
    /** Why the last node could not be used, for the text of a timeout. */
    get _reason(): string;
    unavailable(timeout: number, outcome?: Outcome): LanyingError;
    /**
     * Records that a request over HTTP has failed at `address`. The push code of other releases calls it too
     * (`push/context.ts`).
     */
    noteFailure(address: string, text: string, toLeader: boolean, kind?: FailureKind): void;
    /** Records `failure`, so that its node is tried last. */
    _noteFailure(failure: NodeFailure, toLeader: boolean): void;
    /** Sends an idempotent request to the leader. Retries until the timeout, or until `wanted` turns false. */
    ask(kind: number, header: {
        verb?: string;
        [name: string]: unknown;
    }, timeout: number, body?: Uint8Array[], wanted?: () => boolean): Promise<Fields & {
        body?: Uint8Array;
    }>;
    /** Pings all connections, because the machine may have been asleep. */
    probe(): void;
    /** Ends all connections, because the log was removed. Their users get `error` when they reconnect. */
    end(error: LanyingError): void;
    close(): void;
}
/** Returns when `randomBytes` works, which in an app may take a node's welcome. It always does on a connection. */
export declare function awaitSeed(servers: Servers, timeout: number): Promise<void>;
/** Whether a retry can't fix `error`, even on another node. */
export declare const isPermanent: (error: unknown) => error is LanyingError;
export {};
