/* lanyinglog, Apache-2.0, sources 9f0bfd2e64039ed7 */
/**
 * The lanyinglog client for browsers, Node.js and apps. Its names and guarantees are those of the Python client
 * (docs/javascript-client.md). All times are in seconds.
 */
import { type Batch, type Transaction } from "./atomic_write.js";
import { type Headers, Message, type MessageOptions, type Payload, topicToken } from "./batch.js";
import { type Fields, type Value } from "./codec.js";
import { type Audiences, type Broadcast, type BroadcastOptions, type Broadcasts } from "./push/broadcasts.js";
import type { MiniProgram, PlaceStorage, TlsOptions } from "./platform/types.js";
import { type Template, type Templates, type Translation } from "./push/templates.js";
import { type Categories, type Category, type CategoryRules } from "./push/categories.js";
import { type Condition, Conflict, UnverifiableCondition } from "./conditions.js";
import { type StartOption } from "./consumer/cursor.js";
import { LanyingError, type Outcome } from "./errors.js";
import { type CountOptions, type HistoryOptions, type HistoryPage } from "./history.js";
import { Job } from "./consumer/job.js";
import { type GroupOptions, Jobs, type WorkOptions } from "./consumer/worker.js";
import { type Credentials } from "./network/connection.js";
import type { Ack } from "./producer/publisher.js";
import type { NodeFailure, FailureKind } from "./network/failure.js";
import type { ClientState, StateListener, StateName } from "./network/state.js";
import { type LogInfo } from "./routes.js";
import { type SubscribeOptions, Subscription } from "./consumer/subscription.js";
import { type ReplyOptions, type RequestOptions } from "./replies.js";
import { type RoleOptions, type RoomMember, type RoomWatch, Rooms, type RosterChange, roomTopic } from "./rooms.js";
import { type Change, type PutOptions, Row, type RowPage } from "./rows.js";
import { DELETE, type IncrementOptions, type ReadOptions, Table, type WriteOptions } from "./tables/table.js";
import { type Action, type NotifyOptions, notification } from "./push/notification.js";
import { withdrawal } from "./push/notification.js";
import { Presence, type PresenceChange } from "./presence.js";
import { type Device, type ImportedDevice, type Preferences, Push } from "./push/push.js";
import type { InboxEntry, InboxOptions, ListedEntry, NotificationsOptions } from "./push/inbox.js";
import type { DisableOptions, EnableOptions } from "./push/subscription.js";
import { Watch, type WatchOptions } from "./tables/watch.js";
import { type WebhookAttempt, type WebhookInfo, type WebhookOptions, type WebhookSettings, Webhooks } from "./push/webhooks.js";
export interface ConnectOptions extends Credentials {
    /** How many seconds a call retries before it fails. */
    timeout?: number;
    /** Called if a restore from backup has lost messages that this client published. */
    onRewind?: (error: LanyingError) => void;
    /** Called whenever the name of `client.state` changes. */
    onState?: StateListener;
    /** Once a log has been unreachable for this many seconds, at least 3, new calls fail at once. It is off by default. */
    failFastAfter?: number;
    /** Closes the connections for publishing and for reads after 28 idle seconds. The next call then connects first. */
    closeIdle?: boolean;
    /** In a mini program: `wx` or `uni`. */
    platform?: MiniProgram;
    /** Where `remember` saves positions. The default is `sessionStorage`, or the mini program's storage. */
    storage?: PlaceStorage;
}
export interface CallOptions {
    timeout?: number;
}
export interface PublishOptions extends MessageOptions, CallOptions {
    /** Throws `Conflict`, and stores nothing, if the topic has a message after this seq. */
    ifLastSeq?: number;
}
export interface BatchOptions extends CallOptions {
    /** Throws `Conflict`, and stores nothing, unless all of these hold. */
    conditions?: Condition[];
}
/** A handle for a delayed message. */
export interface Later {
    id: number;
    due: Value;
    /** The log that stores the message. Absent for `main`. */
    log?: string;
}
/** A pending delayed message or batch. `due` is in ns since the epoch. */
export interface DelayedMessage {
    id: string;
    due: bigint;
    topic: string;
    messages: number;
    bytes: number;
}
/** One message of an atomic batch, or one put or delete. */
export type BatchItem = [topic: string, payload: Payload, options?: MessageOptions] | Change;
export interface TableStat {
    table: string;
    /** The age in seconds at which its rows expire. Absent if they never do. */
    max_age_s?: number;
    rows: number;
    bytes: number;
}
/**
 * Returns a client for the cluster of `servers`: `ws://host:port`, `wss://host:port`, or in Node.js `host:port`. One
 * reachable node is enough. A browser defaults to the page's origin.
 *
 * Connections open on demand, so this succeeds even if all nodes are down. A call fails if no node can serve it within
 * `timeout`. Throws `unsupported` if the platform lacks something.
 */
export declare function connect(servers?: string | string[], options?: ConnectOptions): Promise<Client>;
export declare class Client {
    /** The devices, inbox and preferences of the token's user. */
    readonly push: Push;
    /** The sets of users that broadcasts go to. */
    readonly audiences: Audiences;
    /** The texts of notifications, in several languages. */
    readonly templates: Templates;
    /** Notifications to whole audiences. */
    readonly broadcasts: Broadcasts;
    /** The rules for each kind of notification, and what providers call it. */
    readonly categories: Categories;
    /** HTTP endpoints that a pusher sends messages to. */
    readonly webhooks: Webhooks;
    /** The members of rooms, and their roles. */
    readonly rooms: Rooms;
    private readonly _closed;
    private readonly _servers;
    private readonly _logs;
    /** The log that `log` has bound this client to. */
    private _only;
    private readonly _readers;
    private readonly _updates;
    private readonly _history;
    private readonly _requester;
    private readonly _timeout;
    private readonly _storage;
    private readonly _stopListening;
    constructor(addresses: string[], { timeout, onRewind, onState, failFastAfter, closeIdle, storage, ...credentials }: ConnectOptions);
    /** Whether the client has the connections that it needs, and why not. It is the same object until that changes. */
    get state(): ClientState;
    /** Calls `listener` whenever the name of `state` changes. Returns a function that removes it. */
    onState(listener: StateListener): () => void;
    /**
     * Publishes one message, and resolves when it is on disk on a majority of nodes. Messages keep call order, and
     * retries store no duplicates. An error's `outcome` says whether the message may be stored.
     */
    publish(topic: string, payload: Payload, options?: PublishOptions): Promise<Ack>;
    /** Publishes `payloads` in as many batches as needed, and resolves when all are stored. */
    publishMany(topic: string, payloads: Iterable<Payload>, options?: CallOptions): Promise<Ack[]>;
    /** Publishes messages of any topics of one log as one batch: all become visible together, or none does. */
    publishBatch(messages: Iterable<BatchItem>, options?: BatchOptions): Promise<Ack[]>;
    /** Publishes what `make` adds as one atomic batch, when it has returned. If it throws, nothing is stored. */
    batch(make: (batch: Batch) => unknown, options?: CallOptions): Promise<Ack[]>;
    /**
     * Publishes an atomic batch, unless this or another process has published the same messages under the same `name`.
     * Other messages under that name throw `key_reused`. The log remembers names for a week, up to the latest 1,000,000.
     * If attempts may differ, as in a time, pass `identifiedBy: []`: the name alone then counts. Or pass the messages
     * without what differs.
     *
     * A stored batch answers every repetition, whatever its conditions. A `Conflict` is repeated only for the same ones.
     */
    publishOnce(name: string, messages: Iterable<BatchItem>, options?: BatchOptions & {
        identifiedBy?: Iterable<BatchItem>;
    }): Promise<Ack[]>;
    /**
     * Deletes the message `seq` of `topic`, with its dead letters and its retained MQTT message. The deletion is itself a
     * message, to `$sys.deleted.` and `topic`, and this resolves to its ack. A token needs the permission `delete`.
     *
     * It is no error if the message is already gone. Throws `bad_batch` if `seq` belongs to another topic or lies beyond
     * the end of the log. Other errors and retries are those of `publish`.
     */
    deleteMessage(topic: string, seq: number, options?: CallOptions): Promise<Ack>;
    /**
     * Notifies `user`: in the inbox at once, and on the user's devices unless it is confirmed in time. Resolves to the
     * notification's id when it is stored. Errors and retries are those of `publish`. With `template` or `silent`, the
     * options take the place of the title.
     */
    notify(user: string, title: string | (NotifyOptions & CallOptions), options?: NotifyOptions & CallOptions): Promise<string>;
    /**
     * Takes the notification `id` back from `user`: it leaves the inbox, and wakes no further device. It resolves when the
     * withdrawal is stored. An unknown id is no error. Errors and retries are those of `publish`.
     */
    withdraw(user: string, id: string, options?: CallOptions): Promise<void>;
    /**
     * Publishes a request, and resolves to the first reply. Throws `timeout` if the request is stored and no reply has come
     * in time; it may still be processed. Other errors are those of `publish`.
     */
    request(topic: string, payload: Payload, options?: RequestOptions): Promise<Message>;
    /** Publishes the reply to `request`, a message or job. Throws `bad_request` if it is no request, or `allow` forbids it. */
    reply(request: Message, payload: Payload, options?: ReplyOptions & CallOptions): Promise<Ack>;
    private _send;
    /**
     * Schedules one message for publication after `delay` seconds, or `at` a given time. It is published exactly once,
     * despite failures. `cancelDelayed` withdraws it. One client's messages with the same `at` keep call order.
     */
    publishLater(topic: string, payload: Payload, options?: MessageOptions & CallOptions & {
        delay?: number;
        at?: Date;
    }): Promise<Later>;
    /** Cancels a delayed message, given its handle or id, and says what has become of it. Survives a failover. */
    cancelDelayed(later: Later | string): Promise<"cancelled" | "published" | "unknown">;
    /** Lists the pending delayed messages, earliest first. */
    delayed(filter?: string): Promise<DelayedMessage[]>;
    /**
     * Subscribes to the matching topics: no gaps or duplicates across failovers, and in order within each log. At `new`,
     * it gets all that this client publishes after this call, and all that others publish after `ready`.
     */
    subscribe(filter?: string | string[], options?: SubscribeOptions): Subscription;
    /**
     * Watches the users who subscribe to `topic`: who is online, and then each change. `timeout` is the seconds without a
     * usable node after which reading fails. In a browser the default is no limit.
     */
    presence(topic: string, options?: CallOptions): Presence;
    /**
     * The newest `limit` (50) matching messages, or those below `before`. A page has at most about 1 MiB, so go on while it
     * has `more`. Throws `bad_request` if the filters span logs, and `rewound` if a restore has replaced `before`.
     */
    history(filter?: string | string[], options?: HistoryOptions): Promise<HistoryPage>;
    /**
     * Counts the matching messages after the seq `after`. A count that equals `limit` has stopped there. Without a limit
     * it is exact, and throws `bad_request` from 100,000 messages on.
     */
    count(filter?: string | string[], options?: CountOptions & {
        after?: number;
    }): Promise<number>;
    /** Like `count`, for each filter in `after` with a seq of its own. One request counts for 100 filters. */
    countMany(after: Record<string, number>, options?: CountOptions): Promise<Record<string, number>>;
    /**
     * Joins a consumer group as a worker. Each message goes to one worker, and is redelivered unless it is acknowledged.
     * The first worker creates the group; later ones may omit the filter and the options.
     */
    work(group: string, filter?: string | string[], options?: WorkOptions): Jobs;
    /** Changes the given options of a consumer group, which keeps its progress and its workers. */
    setGroup(group: string, options: GroupOptions & {
        filter?: string | string[];
    }): Promise<Fields>;
    /** Moves a consumer group: earlier messages count as settled, and all others are delivered. Running jobs are lost. */
    seekGroup(group: string, to: "first" | "new" | number | Date): Promise<Fields>;
    /** Returns the table `name`, which keeps the newest value for each key. A table needs no creating. */
    table(name: string): Table;
    /**
     * Reads a row, lets `fill` fill a batch, and stores that if the row is unchanged. It takes turns and starts again like
     * `Table.update`, and returns the last result of `fill`. If that throws or adds nothing, nothing is written. A
     * condition that `fill` adds throws `Conflict` if it fails twice in a row.
     */
    transact<T>(table: string, key: string, fill: (row: Row | null, batch: Batch) => T | Promise<T>, options?: CallOptions): Promise<T>;
    /** Lists the tables that have rows or a maximum age, by name, as the leader sees them. */
    tables(): Promise<TableStat[]>;
    /** Lists the logs other than `main`, oldest first. */
    logs(): Promise<LogInfo[]>;
    /**
     * Returns this client, bound to the log `name`: its operations, subscriptions and groups are those of that log alone.
     * The two share their connections, and close together.
     */
    log(name: string): Client;
    /**
     * Runs the operation named `verb` (docs/protocol.md) on the leader, and returns its result. It goes to `main`, or to
     * the log that has the `group` in `args`.
     */
    ask(verb: string, args?: Record<string, Value | undefined>): Promise<Fields>;
    private _askIn;
    /** Checks the connections, and retries at once. Call it when a React Native app is active or online again. */
    wake(): void;
    /** Closes all connections, subscriptions and workers. Each call that is under way rejects, so await publishes first. */
    close(): void;
}
export { Conflict, LanyingError, UnverifiableCondition };
export { DELETE, Job, Jobs, Message, Row, Subscription, Table, Watch, notification, roomTopic, topicToken, withdrawal };
export type { Ack, Action, Audiences, Batch, Broadcast, BroadcastOptions, Broadcasts, Categories, Category, CategoryRules, Change, ClientState, Condition, CountOptions, Device, DisableOptions, EnableOptions, NodeFailure, FailureKind, ImportedDevice, GroupOptions, Headers, HistoryOptions, HistoryPage, InboxEntry, InboxOptions, ListedEntry, LogInfo, MessageOptions, MiniProgram, NotificationsOptions, NotifyOptions, Outcome, Payload, PlaceStorage, Preferences, Presence, PresenceChange, Push, PutOptions, IncrementOptions, ReadOptions, ReplyOptions, RequestOptions, RoleOptions, RoomMember, RosterChange, RoomWatch, Rooms, RowPage, StartOption, StateName, SubscribeOptions, Template, Templates, TlsOptions, Transaction, Translation, WatchOptions, WebhookAttempt, WebhookInfo, WebhookOptions, WebhookSettings, Webhooks, WorkOptions, WriteOptions, };
