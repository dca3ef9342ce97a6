export declare const KEPT_SILENCES = 11;
export declare const enum State {
    answering = 0,
    late = 1,
    suspect = 2,
    silent = 3,
    replaced = 4,
    gone = 5
}
/** Which node has answered on a spare connection. */
export declare const enum Spare {
    none = 0,
    sameNode = 1,
    otherNode = 2
}
/** What is known about a connection at one check. */
export interface Observation {
    heardAt: number;
    replyDueSince: number | null;
    quietSMax: number;
    queueS: number;
    unconfirmedBytes: number;
    wantsSmallFrames: boolean;
    spare: Spare;
    keptSMax: number;
    replacingIsFutile: boolean;
}
export type CheckResult = [state: State, checkAt: number, mustPing?: boolean];
/** Judges one connection, whose welcome came `_greetingS` after the hello. */
export declare class Liveness {
    /** How long the node may be silent. It may change between two pings, because an idle connection has more time. */
    _silenceS: number;
    private readonly _greetingS;
    /** How long the last pings took, since the last answer that needed no ping. */
    private _pingTimesS;
    private _heardAt;
    private _ping;
    private _doubtedUntil;
    private _verdict;
    private _wasPostponed;
    constructor(
    /** How long the node may be silent. It may change between two pings, because an idle connection has more time. */
    _silenceS: number, _greetingS: number);
    private get _stepS();
    private get _distanceS();
    /** When the connection counts as silent, unless its ping is answered. */
    get silentAt(): number;
    /**
     * Makes the next check ping, because another connection to the node is late, and counts as silent at `silentAt`. Both
     * then cost one wait.
     */
    doubt(silentAt: number): void;
    /**
     * Forgets how long the last pings took. The late answers were the server's fault, so the next ones must count as late
     * too.
     */
    _forgetRoundTrip(): void;
    check(now: number, seen: Observation): CheckResult;
    private _noteAnswer;
    private _checkAnswering;
    private _planPing;
    private _roundTripS;
    private _checkPinged;
    private _stateWhenSilent;
}
