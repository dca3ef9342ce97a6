import type { Draft } from "./batch.js";
import { type Fields } from "./codec.js";
import { type Condition } from "./conditions.js";
import type { NewStart } from "./consumer/new_start.js";
import { type Credentials, type NodeConnection } from "./network/connection.js";
import { Servers } from "./network/discovery.js";
import { LanyingError } from "./errors.js";
import { type Ack, type Call, Publisher } from "./producer/publisher.js";
import { Routes } from "./routes.js";
import { StateReporter } from "./network/state.js";
export declare const unknownLog: (name: string, what?: string) => LanyingError;
export declare class Logs {
    private readonly _credentials;
    private readonly _onRewind;
    readonly _failFastAfter: number;
    readonly _closesIdle: boolean;
    routes: Routes;
    /** Whether any node has said what the routes are. */
    _hasRoutes: boolean;
    readonly main: Servers;
    readonly _reporter: StateReporter;
    /** Called after each change of the routes. */
    readonly listeners: Set<() => void>;
    /** The subscriptions at `new` that have not begun. */
    readonly _starts: Set<NewStart>;
    readonly _publishers: Map<string, Publisher>;
    private readonly _others;
    private _lineage;
    private _refreshing;
    constructor(addresses: string[], _credentials: Credentials, _onRewind: ((error: LanyingError) => void) | undefined, _failFastAfter: number, _closesIdle: boolean);
    /** The connections to the log `name`. Throws `unknown_log` unless the routes have it. */
    _serversOf(name: string): Servers;
    /**
     * Returns the addresses of a log's own processes, which over TCP spare that of `main`. A web client gets none,
     * because web ports and edges serve every log.
     */
    private _addressesOf;
    /**
     * Returns the publisher of the log `name`, and creates it on first use. The one that `overtakes` is a second
     * producer, whose batches do not wait behind the client's increments.
     */
    _publisherOf(name: string, overtakes?: boolean): Publisher;
    /** Publishes `drafts` atomically in their log. Each topic keeps call order. Throws at once if they span logs. */
    publish(drafts: Draft[], timeout: number, conditions: Condition[], call?: Call, overtakes?: boolean): Promise<Ack[]>;
    /** Tells the subscriptions that are starting of a write that has just begun. Returns `stored`. */
    _noteWrite<T extends Ack[] | null>(drafts: Draft[], stored: Promise<T>): Promise<T>;
    /**
     * Gives the subscriptions that are starting a seq in `log`, before a write whose reply can't: a delayed message has
     * no seq yet, and a repeated batch has an old one. An error is definite, because that write is not sent.
     */
    private _fixStarts;
    /**
     * Returns a promise of an error if a write of `drafts` must fail fast, and otherwise nothing. See
     * `Servers._failFast`.
     */
    _failFast(drafts: Draft[]): Promise<never> | undefined;
    /**
     * Sends a write to the leader of the log that has `topic`, as `Servers.ask` does. Returns that log's name and the
     * reply.
     */
    askFor(topic: string, kind: number, header: Fields, timeout: number, body: Uint8Array[]): Promise<[string, Fields]>;
    /**
     * Yields the name of each log, or of each that can match `filters`. That includes logs that the client learns of
     * meanwhile.
     */
    each(filters?: string[]): Generator<string>;
    /** Fetches the routes from `conn`, a connection to `main`, unless it has reported the `version` that is known. */
    learn(conn: NodeConnection, version?: number): Promise<void>;
    private _change;
    /** Asks any node for the routes. It never fails: a caller looks at `routes` afterwards, and retries. */
    refresh(): Promise<void>;
    /** Asks the leader of `main`, the only node that is certain which logs exist. Throws as `Servers.ask` does. */
    confirm(timeout: number, wanted?: () => boolean): Promise<Routes>;
    /** Makes sure that the routes have those of `names` that exist. */
    find(names: string[], timeout: number, wanted?: () => boolean): Promise<void>;
    /** Pings all connections and retries at once, because the machine may have been asleep. */
    probe(isNetworkNew?: boolean): void;
    close(): void;
}
