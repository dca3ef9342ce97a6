/**
 * One connection to one node, over a WebSocket or, in Node.js, over TCP.
 *
 * Each request has a handler for its replies. The connection ends when either side closes it, or when its `Watcher`
 * gives the node up. It tells its client's `Link` what it learns.
 */
import { type Fields, type Frame } from "../codec.js";
import { LanyingError } from "../errors.js";
import { type NodeFailure, type FailureKind } from "./failure.js";
import type { Lineage } from "../lineage.js";
import { type Link, now } from "./link.js";
import type { TlsOptions } from "../platform/types.js";
import { Watcher } from "./watcher.js";
export declare const enum Kind {
    hello = 1,
    publish = 2,
    subscribe = 3,
    credit = 4,
    unsubscribe = 5,
    status = 6,
    ping = 8,
    work = 10,
    settle = 11,
    transact = 12,
    delay = 13,
    newest = 21,
    ask = 22,
    rowsGet = 24,
    rowsScan = 25,
    begin = 30,
    publishPart = 31,
    want = 33,
    history = 35,
    count = 36,
    watchPresence = 42,
    acked = 66,
    subscribed = 67,
    unsubscribed = 69,
    error = 73,
    working = 75,
    deliver = 76,
    settled = 77,
    reclaim = 78,
    routes = 79,
    partReceived = 89
}
/** The size of one packet. To lose a connection with no more than this unconfirmed says nothing about its link. */
export declare const PACKET_BYTES = 1400;
export interface Credentials {
    /** The TLS options for a cluster that uses TLS. Node.js only. */
    tls?: TlsOptions;
    /** A token, or a function that returns one. The function is called again when a node refuses its token. */
    token?: string | (() => string | Promise<string>);
}
export declare const isWeb: (address: string) => boolean;
export { now };
export declare class NodeConnection {
    readonly address: string;
    readonly link: Link;
    readonly _toLeader: boolean;
    readonly _maySpan: boolean;
    welcome: Fields;
    /** Resolves to the reason why the connection ended: empty if the client closed it deliberately. */
    readonly ended: Promise<string>;
    _isOpen: boolean;
    /** Why it has ended, unless the client closed it deliberately. */
    _failure: NodeFailure | undefined;
    /** Whether it has failed while it was needed. */
    _isMissed: boolean;
    /** Checks that the node is alive. It exists from the welcome on. */
    _watcher: Watcher | undefined;
    /** Whether anybody waits for the node. Otherwise a silent connection is closed, and gets no spare. */
    _isNeeded: () => boolean;
    /** Called when the state of its watcher has changed. */
    _onChange: () => void;
    /** Called when the node answers after a silence. */
    _onRecovery: () => void;
    /** How long its users can wait for a silent node. */
    _keptSMax: number;
    /** For how long it had been silent when it ended. That counts towards the timeouts of its users. */
    _silentS: number;
    /** Until when it counts as active although no reply is due, because messages are likely. */
    _activeUntil: number;
    _hasDialed: boolean;
    _helloAt: number;
    /** When it was given to its user. */
    _usedSince: number;
    /** For a spare that has never been silent: from when an acknowledgement shows that replacing has helped. */
    _provenAfter: number;
    /** Whether its welcome is overdue. */
    _isOverdue: boolean;
    _heardAt: number;
    /** How many bytes were sent since `_heardAt`. */
    _unheardBytes: number;
    /** When the node last confirmed that it leads. */
    _ledAt: number;
    /** Which call of the token function its token is from. */
    _tokenNumber: number;
    /**
     * Discards the token, so that whoever is forbidden retries with a new one. It exists only if the token was not
     * fetched for this connection.
     */
    _dropToken: (() => void) | undefined;
    /** The node's reason, if it has rejected the token. */
    refusal: LanyingError | undefined;
    /** The error for callers, if the server is too old for this client. */
    _tooOld: LanyingError | undefined;
    /** For `network/socket_limit.ts`: whether closing it would cost its users no more than a reconnect. */
    isIdle?: () => boolean;
    /** Whether it should get no further request, because another connection waits for its socket. */
    isDraining?: boolean;
    /** The version of the routes, if it has changed since the welcome. */
    _routesVersion: number | undefined;
    /** Called when `main` announces another version of the routes. */
    _onRoutes: (_version: number) => void;
    /** Reads that the node has not answered yet. */
    unconfirmed: number;
    /** Uploaded bytes that the node has not answered yet. */
    _unconfirmedBytes: number;
    /** Whether a user has asked for frames of any size. If the link proves slow, it must ask again on a new connection. */
    _expectsLarge: boolean;
    /** Measures how fast a frame arrives. It exists while each read ends inside a frame. */
    private _meter;
    private _openedAt;
    private _countedAt;
    /** How many bytes it has carried in both directions since `_countedAt`. */
    private _carriedBytes;
    private _sentAt;
    private _transport;
    private readonly _reader;
    private readonly _handlers;
    /** The requests without a reply so far that `_dropToken` applies to. A subscription renews the token by itself. */
    private readonly _repeatable;
    private _usesTls;
    private _hello;
    /** The requests without a reply so far, and since when there have been some. */
    private readonly _unanswered;
    private _askedAt;
    private _lastRequest;
    private _waiting;
    private _resolveEnded;
    /** The error frame that all handlers get when the connection ends. */
    private _lost;
    /**
     * Prepares a connection, which `_open` then opens. With `_maySpan`, it may create a group whose filters also match
     * topics of other logs.
     */
    constructor(address: string, link: Link, _toLeader: boolean, _maySpan: boolean);
    /** Connects and completes the handshake, or throws. It has no timeout: `close` ends it. */
    _open(tls?: TlsOptions, token?: string, log?: string): Promise<void>;
    private _requireOpen;
    /**
     * Throws `unsupported_version` if the server is too old. A welcome names no release. A server with this feature has
     * all earlier ones, so no caller tests for those.
     */
    private _requireRecentServer;
    _supports(feature: string): boolean;
    /** Throws unless `status`, which the node has just sent, is that of a leader. */
    _requireLeader(status: Fields): void;
    /**
     * Whether the node has stopped answering, or its welcome is overdue. Such a connection must get no new write, which
     * could then no longer end as `not_sent`.
     */
    get _isSilent(): boolean;
    /** The failure of a connection that `_isSilent`. */
    get _silence(): NodeFailure;
    get _replyDueSince(): number | null;
    /**
     * Records that a user waits for messages, and fails after `timeout` without a node. The connection then stays active,
     * unless it `mayRest`: pages and apps spare their radio.
     */
    _expectMessages(timeout: number, mayRest: boolean): void;
    _noteMessage(): void;
    get lineage(): Lineage;
    /** Whether a frame is arriving, and slowly. */
    get _isTrickling(): boolean;
    /** Sends a request. `answer` gets its replies until `forget`, and an error frame if the connection ends. */
    request(kind: number, header: object, answer: (frame: Frame) => void, body?: Uint8Array[], id?: number): number;
    send(kind: number, request: number, header: object, body?: Uint8Array[]): void;
    forget(request: number): void;
    /** Sends a request and returns its single reply. An error reply is thrown. */
    ask(kind: number, header: object, body?: Uint8Array[]): Promise<Frame>;
    greet(): void;
    receive(data: Uint8Array): void;
    /** Records a read. Only one that continues a frame shows the rate of the link: the node had sent those bytes. */
    private _measure;
    /** Pings the node at once, for example after the machine was asleep. */
    probe(hasResumed?: boolean): void;
    _ping(): void;
    /**
     * Counts the node as heard if the send buffer has shrunk since the last call, which shows that the node is reading.
     */
    _noteDrain(): void;
    private get _kindOfLoss();
    /** Whether the node has refused the token or the certificate. For a certificate, it closes without a word. */
    get _isUnauthorized(): boolean;
    /** Closes the connection because the network or the node has failed. Tells the link if a frame was on its way. */
    lose(why?: string, kind?: FailureKind): void;
    _closeSilent(): void;
    /** Closes the connection because of an `error` in the node's answer. */
    _fail(error: unknown): void;
    close(why?: string, kind?: FailureKind): void;
}
/** Returns `frame`, or throws if it is an error. */
export declare function checked(frame: Frame): Frame;
