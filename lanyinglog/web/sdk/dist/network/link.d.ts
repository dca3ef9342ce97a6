/**
 * What a client has learnt about its link to the cluster, from how its connections behave. No I/O.
 *
 * A port of `client/network/link_quality.py`, which explains the rules. On a slow link frames are small, and a ping may
 * wait behind them.
 */
import { now } from "../platform/platform.js";
import { Replacements } from "./replacements.js";
export { now };
/** The size of a small frame. It takes 1.6 s at 20 kbit/s. */
export declare const FRAME_BYTES: number;
export declare const MEMORY_S = 60;
/** How many bytes a connection must carry to show that it has room for any frame. */
export declare const PROVEN_BYTES: number;
export declare const SLOW_BYTES_S = 32000;
/** How long a client is active after a message. It then checks a quiet node, while a phone's radio is on anyway. */
export declare const ACTIVE_S = 5;
/** Tells whether one transfer trickles. */
export declare class TransferMeter {
    private readonly _wasSlow;
    private _bytes;
    private _since;
    private _slowSteps;
    /** The bytes and the seconds of the successive slow steps together. */
    private _slowBytes;
    private _slowS;
    /**
     * Starts to measure. On a link that `_wasSlow`, one slow step is enough: a browser sees few steps of a small frame.
     */
    constructor(_wasSlow?: boolean);
    /** Records that `size` more bytes have arrived, `seconds` after the last step. Returns `isSlow`. */
    add(size: number, seconds?: number): boolean;
    /** The rate of a transfer that `isSlow`. */
    get _bytesS(): number;
    get isSlow(): boolean;
}
export interface Suspect {
    /**
     * Tells this connection that another one to `address` is late, and counts as silent at `silentAt`. This one may then
     * show that the node is alive.
     */
    doubt?(address: string, silentAt: number): void;
    closeIfQuiet(silentS: number): void;
}
export declare class Link {
    /** The shorter time of the last two handshakes or HTTP requests. One slow answer says nothing about the link. */
    _answeredInS: number;
    private _lastAnswerS;
    /** The open connections and event streams, which tend to die together, as after a change of network. */
    readonly suspects: Set<Suspect>;
    /** Whether the last node was heard over the browser's network. Otherwise its being offline says nothing. */
    _needsNetwork: boolean;
    private _smallUntil;
    private _slowUntil;
    private _bytesS;
    /** The number of successive connections that have broken, and when the last one did. */
    private _breaks;
    private _brokeAt;
    readonly _replacements: Replacements;
    get _wantsSmallFrames(): boolean;
    /** How long a ping may wait behind other frames. It is 0 unless data has trickled lately. */
    get _queueS(): number;
    /** How long a handshake or an HTTP request may take after that many `timeouts`. The first few may be one node. */
    answerS(timeouts: number): number;
    /** The seconds that an HTTP request gets in addition to `answerS`. It is 0 unless the link is slow. */
    get patience(): number;
    /**
     * Closes all connections and streams that have been quiet for `silentS`, after which one has timed out. Each would
     * otherwise cost a timeout of its own.
     */
    suspectAll(silentS: number): void;
    noteAnswer(seconds: number): void;
    _noteTrickle(meter: TransferMeter): void;
    /**
     * Counts a connection that was lost while a frame was on its way. After `BREAKS_MAX` in a row, frames are kept small.
     */
    _noteBreak(openedAt: number): void;
    /**
     * Forgets the breaks, because one connection has carried `size` bytes, at least `PROVEN_BYTES`, in `seconds`. If that
     * was fast, the link also stops counting as slow.
     */
    noteCarried(size: number, seconds: number): void;
}
