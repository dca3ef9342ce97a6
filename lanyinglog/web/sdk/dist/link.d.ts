/**
 * What a client has learnt about its link to the cluster, from how its connections behave. No I/O.
 *
 * A port of `client/link_quality.py`, which explains the rules. On a slow link frames are small and timeouts long. One failure
 * of a node on a quick link causes neither.
 */
import { now } from "./platform.js";
export { now };
/** The size of a small frame. It takes 1.6 s at 20 kbit/s. */
export declare const FRAME_BYTES: number;
export declare const MEMORY_S = 60;
/** A connection that carries this much has room for any frame. */
export declare const PROVEN_BYTES: number;
export declare const SLOW_BYTES_S = 32000;
/** A client is active for this long after a message. It then checks a quiet node, while a phone's radio is on anyway. */
export declare const ACTIVE_S = 5;
/** Tells whether one transfer trickles. */
export declare class TransferMeter {
    private readonly _wasSlow;
    private _bytes;
    private _since;
    private _slowSteps;
    /** On a link that `wasSlow`, one slow step is enough: a browser sees few steps of a small frame. */
    constructor(_wasSlow?: boolean);
    /** Records that `size` more bytes have arrived. Returns `isSlow`. */
    add(size: number): boolean;
    get isSlow(): boolean;
}
export interface Suspect {
    /** Gives it the chance to show that it is alive. */
    probeIfIdle?(): void;
    closeIfQuiet(silentS: number): void;
}
export declare class Link {
    /** The shorter time of the last two handshakes or HTTP requests. One slow answer says nothing about the link. */
    _answeredInS: number;
    private _lastAnswerS;
    /** The open connections and event streams, which tend to die together, as after a change of network. */
    readonly suspects: Set<Suspect>;
    private _smallUntil;
    private _patientUntil;
    private _breaks;
    private _silences;
    get _wantsSmallFrames(): boolean;
    /** The seconds to add to a timeout. */
    get patience(): number;
    /** How long a handshake or an HTTP request may take after that many `timeouts`. The first few may be one node. */
    answerS(timeouts: number): number;
    /** One has timed out after `silentS`. Each of the others would otherwise cost a timeout of its own. */
    suspectAll(silentS: number): void;
    noteAnswer(seconds: number): void;
    _noteTrickle(): void;
    /** A connection was lost while a frame was on its way. */
    _noteBreak(openedAt: number): void;
    /** A node has greeted a connection, and then let it time out. */
    noteSilence(openedAt: number, address: string): void;
    /** A connection has timed out while it was uploading. */
    _noteStuckUpload(openedAt: number, greetedAt: number): void;
    /** One connection has carried `size` bytes, at least `PROVEN_BYTES`, in `seconds`. */
    noteCarried(size: number, seconds: number): void;
}
