/**
 * A subscription to one log: drives a `Cursor` over successive connections, which subscriptions share (`Pool`).
 *
 * Each has its own credit, so a slow reader stalls no other. When a connection ends or its node can't serve, the
 * subscription resumes exactly where it stopped, preferably on another node.
 */
import type { Message } from "../batch.js";
import { type Cursor } from "./cursor.js";
import { type Servers } from "../network/discovery.js";
export declare class LogSubscription {
    private readonly _servers;
    private readonly _cursor;
    private readonly _timeout;
    private readonly _toLast;
    private readonly _onMove;
    private readonly _seqOfNew?;
    /** Whether the start is fixed, so that later messages of other logs are newer than the subscription. */
    hasBegun: boolean;
    _isClosed: boolean;
    private readonly _backoff;
    private _conn;
    private _request;
    /** Whether the node has confirmed the subscription on `_conn`. */
    private _isServed;
    private _begun;
    private _wakeReader;
    private _failure;
    /** Why the node has ended the subscription. It is thrown after the messages that came before it. */
    private _forbidden;
    /** Whether the user was told that some of its topics have expired, and the cursor has yet to accept that. */
    private _mustAccept;
    private _isPaused;
    private _isFilling;
    private _placeholder;
    private _spentBytes;
    private _spentMessages;
    private _creditedAt;
    private _openedAt;
    /** When reconnecting times out. It is 0 while a node is serving. */
    private _deadline;
    /** When the reader began to wait. */
    private _readAt;
    private _damagedAt;
    private _batch;
    private _at;
    /**
     * Begins to subscribe at `_cursor`. With `_toLast`, it ends at the newest message. `_onMove` is called whenever
     * `place` may have changed. `_seqOfNew` chooses the start for "new", given the leader's last seq.
     */
    constructor(_servers: Servers, _cursor: Cursor, _timeout: number, _toLast?: boolean, _onMove?: () => void, _seqOfNew?: ((lastSeq: number, wanted: () => boolean) => Promise<number>) | undefined);
    /** Resolves when the start position is fixed. Every message published after that is received. */
    ready(): Promise<void>;
    /**
     * Fixes the start and the end, and connects. It resolves "new" and "last" by asking the leader, because the serving
     * node may lag.
     */
    private _begin;
    /** The seq to resume from, unless the start is not fixed yet. All matching messages below it have been taken. */
    get nextSeq(): number | undefined;
    /** `nextSeq` with the log's era. */
    get place(): string | undefined;
    get _hasMessages(): boolean;
    takeOne(): Message;
    takeAll(): Message[];
    /** Waits until it has messages, has ended or is paused. After an error it may be called again, and continues. */
    fill(): Promise<void>;
    /** Starts a placeholder subscription if the connection is lost, and no reader seeks the next. */
    private _startPlaceholder;
    private _endPlaceholder;
    /**
     * Gives up the connection and the placeholder until the next `fill`, because most programs drop a subscription that
     * has failed without closing it.
     */
    pause(): void;
    private _fill;
    /**
     * Leaves the node after `error`, so that the next read tries another. If a run is undecodable there too, the producer
     * encoded it wrongly, and the user is told.
     */
    private _failOver;
    /** Returns credit for consumed messages, and waits for more. */
    private _more;
    /**
     * Subscribes at one node after another until that succeeds. Throws a permanent error, or `unavailable` after the
     * timeout.
     */
    private _connect;
    /**
     * Whether the user must see `error`. A trim or a restore is reported once, and the subscription continues.
     */
    private _mustReport;
    private _subscribe;
    private _onFrame;
    private _resetBackoff;
    /**
     * Gives up its slot of a connection, if it has one. With an `error`, the node is at fault, and new users avoid it.
     */
    private _leave;
    /** Ends the subscription. `place` remains valid. */
    close(): void;
}
