import type { Draft } from "./batch.js";
import { type Fields } from "./codec.js";
import { type Condition } from "./conditions.js";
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
    readonly _publishers: Map<string, Publisher>;
    private readonly _others;
    private _lineage;
    private _refreshing;
    constructor(addresses: string[], _credentials: Credentials, _onRewind: ((error: LanyingError) => void) | undefined, _failFastAfter: number, _closesIdle: boolean);
    /** The connections to the log `name`. Throws `unknown_log` unless the routes have it. */
    _serversOf(name: string): Servers;
    /** Web ports and edges serve every log. Over TCP, going straight to the log's own processes spares that of `main`. */
    private _addressesOf;
    /** The one that `overtakes` is a second producer, whose batches do not wait behind the client's increments. */
    _publisherOf(name: string, overtakes?: boolean): Publisher;
    /** Publishes `drafts` atomically in their log. Each topic keeps call order. Throws at once if they span logs. */
    publish(drafts: Draft[], timeout: number, conditions: Condition[], call?: Call, overtakes?: boolean): Promise<Ack[]>;
    /** `Servers._failFast` for a write of `drafts`. */
    _failFast(drafts: Draft[]): Promise<never> | undefined;
    /** `Servers.ask` in the log of `topic`, which it returns too. */
    askFor(topic: string, kind: number, header: Fields, timeout: number, body: Uint8Array[]): Promise<[string, Fields]>;
    /** Yields each log, or each of `filters`, also those that the client learns of meanwhile. */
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
