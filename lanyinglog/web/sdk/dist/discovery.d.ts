/**
 * Server discovery: tracks the addresses of one log, and connects to its leader or to any node.
 *
 * A node that fails moves to the end of the list. Over TCP, each node reports the others. A browser gets its addresses
 * from the page, and reaches the leader through any of them. Retries use exponential backoff with jitter, which ends
 * early when the browser is online or visible again.
 */
import { type Fields, type Value } from "./codec.js";
import { LanyingError, type Outcome } from "./errors.js";
import { NodeConnection, type Credentials } from "./connection.js";
import { SeenSeqs } from "./lineage.js";
import { Link } from "./link.js";
import { Pool } from "./pool.js";
import { type LogInfo } from "./routes.js";
import { Tokens } from "./token.js";
/** Ends every `sleep` early. */
export declare const wake: () => void;
/** Resolves to true if `wake` ended it. */
export declare function sleep(seconds: number): Promise<boolean>;
/**
 * For a call on something that is closed. A caller that retries at once would otherwise never let timers and events
 * run, and freeze its page.
 */
export declare const nextTurn: () => Promise<unknown>;
/** Exponential backoff with jitter, so that clients do not retry in step. */
export declare class Backoff {
    private readonly _maxS;
    private _next;
    constructor(_maxS: number);
    wait(): Promise<boolean>;
    reset(): void;
}
interface Resource {
    close(): void;
    probe?(hasResumed: boolean): void;
}
/** What the servers of one log need of `Logs`, which keeps the routes of all. */
export interface RouteKeeper {
    readonly main: Servers;
    readonly hasRoutes: boolean;
    learn(conn: NodeConnection, version?: number): Promise<void>;
    refresh(): Promise<void>;
}
export declare class Servers {
    private readonly _credentials;
    private readonly _logs;
    /** Absent for `main`. */
    readonly route?: LogInfo | undefined;
    lastProblem: string;
    readonly isWeb: boolean;
    /** The name of the log. */
    readonly log: string;
    isClosed: boolean;
    /** Set when the log has been removed. */
    removal: LanyingError | undefined;
    readonly tokens: Tokens;
    /** Open connections, subscriptions and workers, which close with the client. */
    readonly resources: Set<Resource>;
    readonly seen: SeenSeqs;
    readonly link: Link;
    /** The connections of all subscriptions. */
    readonly pool: Pool;
    private readonly _leaderPool;
    private readonly _given;
    private _known;
    private _leader;
    /** The last node that failed a subscription. */
    private _failed?;
    private _tokenError;
    private _cluster;
    private _lineage;
    /** The address and name of each node that has answered with that history. */
    private _holders;
    private _opening;
    constructor(addresses: string[], _credentials: Credentials, _logs: RouteKeeper, 
    /** Absent for `main`. */
    route?: LogInfo | undefined);
    /** Those that were given, and those that nodes have named. */
    get addresses(): string[];
    /**
     * Whether a new connection may be allowed what `error` has refused, because it will get a new token. `calls` is an
     * earlier value of `tokens.calls`: a token that has been fetched since is new enough, so that refused callers share it.
     */
    mayGainRight(error: unknown, calls?: number): boolean;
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
    /**
     * Picks a random node for a subscription over TCP. A search for the leader moves the others to the end of the list,
     * so all subscriptions would otherwise use up the leader's connection limit.
     */
    private _anyGiven;
    private _token;
    /** Adds to `verdicts` why the node rejects the token, or null if it accepts it. */
    private _tryOpen;
    /** Learns the other nodes over TCP. With `mustLead`, it throws unless this one is the leader. */
    private _checkRole;
    /** The user's list may mix two clusters by mistake. A cluster restored from a backup replaces the original. */
    private _checkCluster;
    private _checkRoutes;
    learn(addresses: Value[]): void;
    unavailable(timeout: number, outcome?: Outcome): LanyingError;
    /** Records a failure of `address`, so that it is tried last. */
    noteFailure(address: string, why: string, toLeader: boolean): void;
    /** Sends an idempotent request to the leader. Retries until the timeout, or until `wanted` turns false. */
    ask(kind: number, header: {
        verb?: string;
        [name: string]: unknown;
    }, timeout: number, body?: Uint8Array[], wanted?: () => boolean): Promise<Fields & {
        body?: Uint8Array;
    }>;
    /** Pings all connections and retries at once, because the machine may have been asleep. */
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
