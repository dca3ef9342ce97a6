/**
 * Applies `Liveness` to one connection, from its welcome on: pings the node, and closes the connection in the end.
 *
 * A connection is active while a reply is due or messages are expected. Otherwise it is idle, and its node may be silent
 * for `IDLE_S`. The one timer is set for the next time at which the verdict can change.
 */
import { type Link, type Suspect } from "./link.js";
import { Liveness, Spare, State } from "./liveness.js";
/** How long a node may be silent while a connection is active. A slow handshake or an upload raises that of the web. */
export declare const SILENCE_S: {
    tcp: number;
    web: number;
    webMax: number;
};
/** What a watcher needs of `NodeConnection`, which explains the members. */
interface Watched {
    readonly address: string;
    readonly link: Link;
    readonly _isOpen: boolean;
    readonly _heardAt: number;
    readonly _activeUntil: number;
    readonly _replyDueSince: number | null;
    readonly _unconfirmedBytes: number;
    readonly _unheardBytes: number;
    readonly _keptSMax: number;
    _isNeeded(): boolean;
    _onChange(): void;
    _noteDrain(): void;
    _ping(): void;
    _closeSilent(): void;
    close(): void;
}
export declare class Watcher implements Suspect {
    private readonly _conn;
    private readonly _isWeb;
    private readonly _greetingS;
    _state: State;
    _spare: Spare;
    _liveness: Liveness;
    private _timer;
    private _checkAt;
    /** When the ping was sent that has no answer yet. */
    private _pingedAt;
    /**
     * Whether that ping was caused by another connection's doubt. To pass such a doubt on would make connections ping in
     * turns.
     */
    private _isDoubted;
    constructor(_conn: Watched, _isWeb: boolean, _greetingS: number);
    /** For how long the connection has been silent. */
    get _silentS(): number;
    private get _expectsMessages();
    private get _isActive();
    private get _silenceS();
    _noteHeard(): void;
    _noteRequest(): void;
    /** Pings at once. The node has half of `silenceS` for its answer. */
    _probe(silenceS?: number): void;
    doubt(address: string, silentAt: number): void;
    closeIfQuiet(silentS: number): void;
    _check(): void;
    private _enter;
    _stop(): void;
}
export {};
