import { type Fields, type Frame } from "./codec.js";
import { LanyingError } from "./errors.js";
import type { Lineage } from "./lineage.js";
import { type Link, now } from "./link.js";
import type { TlsOptions } from "./platform_types.js";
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
/** To lose a connection with no more than this unconfirmed says nothing about its link. */
export declare const PACKET_BYTES = 1400;
/** How long a node may be silent while a connection is active. A slow handshake or an upload raises that of the web. */
export declare const SILENCE_S: {
    tcp: number;
    web: number;
    webMax: number;
};
export interface Credentials {
    /** For a cluster with TLS. Node.js only. */
    tls?: TlsOptions;
    /** A token, or a function that returns one. The function is called again when a node refuses its token. */
    token?: string | (() => string | Promise<string>);
}
export declare const isWeb: (address: string) => boolean;
export { now };
export declare class NodeConnection {
    readonly address: string;
    readonly link: Link;
    /** On the web, it holds only for the handshake. */
    private readonly _silenceS;
    private readonly _wanted;
    welcome: Fields;
    /** Resolves to the reason why the connection ended: empty if the client closed it deliberately. */
    readonly ended: Promise<string>;
    isOpen: boolean;
    /** Whether a reply is due. Otherwise the longer timeout `IDLE_S` applies. */
    isReplyDue: () => boolean;
    /** Until then it counts as active all the same, because more messages are likely. */
    activeUntil: number;
    /** When the node last confirmed that it leads. */
    ledAt: number;
    /** Which call of the token function its token is from. */
    tokenNumber: number;
    /** Exists if the token was not fetched for this connection. Whoever is forbidden then retries with a new one. */
    dropToken: (() => void) | undefined;
    /** The node's reason, if it has rejected the token. */
    refusal: LanyingError | undefined;
    _wasSilent: boolean;
    /** For `socket_limit.ts`: whether closing it would cost its users no more than a reconnect. */
    isIdle?: () => boolean;
    /** Another connection waits for its socket, so it should get no further request. */
    isDraining?: boolean;
    /** The version of the routes, if it has changed since the welcome. */
    routesVersion: number | undefined;
    /** Called when `main` announces another version of the routes. */
    onRoutes: (_version: number) => void;
    /** Subscriptions that the node has not confirmed yet. */
    unconfirmed: number;
    /** Uploaded bytes that the node has not answered yet. */
    unconfirmedBytes: number;
    /** Whether a user has asked for frames of any size. If the link proves slow, it must ask again on a new connection. */
    _expectsLarge: boolean;
    /** Exists while each read ends inside a frame. */
    private _meter;
    private readonly _openedAt;
    private _greetedAt;
    private _countedAt;
    /** In both directions, since `_countedAt`. */
    private _carriedBytes;
    private _sentAt;
    private _transport;
    private readonly _reader;
    private readonly _handlers;
    /** The requests without a reply so far that `dropToken` applies to. A subscription renews the token by itself. */
    private readonly _repeatable;
    private _hello;
    private readonly _timer;
    private _lastRequest;
    private _heardAt;
    private _askedAt;
    private _checksSinceAsked;
    /** When it was last seen inactive. */
    private _idleAt;
    /** Sent since `_heardAt`. */
    private _unheardBytes;
    private _waiting;
    private _resolveEnded;
    /** The error frame that all handlers get when the connection ends. */
    private _lost;
    private constructor();
    /** Connects and completes the handshake, or throws. The connection closes soon after `wanted` turns false. */
    static open(address: string, link: Link, toLeader: boolean, wanted: () => boolean, silenceS: number, tls?: TlsOptions, token?: string, log?: string, maySpan?: boolean): Promise<NodeConnection>;
    get lineage(): Lineage;
    supports(feature: string): boolean;
    /** The error for `batch`, if it has conditions that the server would not understand. */
    unsupported(batch: Uint8Array): LanyingError | undefined;
    /** Whether a frame is arriving, and slowly. */
    get isTrickling(): boolean;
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
    private _checkLiveness;
    probeIfIdle(): void;
    closeIfQuiet(silentS: number): void;
    private get _activeSilenceS();
    private get _isActive();
    /** Like `close`, when the network or the node has failed. */
    lose(why?: string): void;
    close(why?: string): void;
}
/** Returns `frame`, or throws if it is an error: `cause`, or else that error. */
export declare function checked(frame: Frame, cause?: LanyingError): Frame;
