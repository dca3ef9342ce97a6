import { type Fields, type Frame } from "../codec.js";
import { Job } from "./job.js";
/** The most messages that one worker may hold. */
export declare const HELD_MAX = 65536;
/** The outcome of one message. A delay of null means the group's backoff. */
export type JobAck = [kind: number, seq: number, delayMs: number | null, reason: string, trace?: string];
export interface Settle {
    number: number;
    reason: string;
    trace?: string;
    acks: JobAck[];
}
type Ranges = [start: number, stop: number][];
interface DeliveredRun {
    seqs: number[];
    firstSeq: number;
    timestamp: bigint;
    deliveries: number;
    /** For each of `seqs`, if it is a redelivery and the leader tells. */
    failures: number[];
    run: Uint8Array;
}
/** Decodes delta-encoded ranges of seqs. */
export declare function readRanges(body: Uint8Array): Ranges;
export declare function flatRanges(seqs: number[]): number[];
export declare const packRanges: (seqs: number[]) => Uint8Array<ArrayBufferLike>;
export declare function readDeliver({ header, body }: Frame): DeliveredRun[];
export declare function encodeAcks(acks: JobAck[]): Uint8Array;
export declare class InflightJobs {
    private readonly _owner;
    /** The log of the group. */
    _log: string;
    _maxDeliver: number;
    /** Whether a job may join the batch that is being formed. */
    private _fits;
    outcomes: number;
    private _ready;
    private _lanes;
    private _begun;
    private _busy;
    private _gaps;
    private _acked;
    private _acksSent;
    private _unverified;
    private _ended;
    private _failed;
    private _failedSent;
    /** Only an older leader needs that (`client/consumer/rejoining.py`). */
    private _resendsReleases;
    private _sent;
    private _number;
    private _outcomesConfirmed;
    private _outcomesSent;
    private _verifying;
    private _askedAt;
    private _mode;
    private _beginS;
    private _ackTimeoutS;
    private _rttS;
    private _rttSamples;
    private _offsetS;
    private _heardAt;
    private _ownedAt;
    private _ownedBefore;
    private _extendedAt;
    private _wantsCheck;
    private _fences;
    private _reports;
    private _mustReport;
    _isReporting: boolean;
    /** Whether a `begin` frame has to replace the reservation before the next `settle`. */
    _mustReportFirst: boolean;
    private _wanted;
    private _announced;
    private _reserved;
    private _unreported;
    private _reserves;
    private _reportedAt;
    private _idleAt;
    private _hasBegun;
    constructor(_owner: ConstructorParameters<typeof Job>[0]);
    joined(working: Fields, lost: Ranges, askedAt: number, now: number): void;
    /** Releases the prefetched jobs whose topics match none of `filters`. A redriven dead letter needs no filter. */
    private _releaseOtherTopics;
    private _sampleClock;
    delivered(clock: number, runs: DeliveredRun[], now: number): void;
    private _unpack;
    /** Appends `job`, or moves it to the end. */
    private _addReady;
    private _removeReady;
    private _refuse;
    private _addGap;
    /** Replaces each gap's time with `change(time)`. Null removes the gap. */
    private _updateGaps;
    private _laneOf;
    settled(number: number, clock: number, lost: Ranges, now: number): void;
    lose(lost: Ranges): void;
    /** The next job, or null if there is none that may begin now. */
    nextJob(now: number, fits?: (job: Job) => boolean): Job | null;
    /** The job that `nextJob` would return. If there is none, the next frames ask for what a job still needs. */
    _nextStartable(now: number, fits?: (job: Job) => boolean): Job | null;
    private _free;
    /** The jobs that the program has started and not ended. */
    get begun(): Job[];
    end(job: Job, kind: number, reason?: string, delayMs?: number | null): void;
    /** Ends `job` after a transaction has acknowledged it, or found it `lost`. */
    settledByTransaction(job: Job, lost: boolean): void;
    private _finish;
    private _drop;
    /** Releases the messages after `seq` in its lane, which must wait for its redelivery. */
    private _releaseSuccessors;
    private _release;
    /**
     * Releases the prefetched jobs that the leader asks for, and returns their number. Unless that is `everything`, it
     * keeps those for its own `freeSlots`, or two slow workers could pass a job back and forth for ever.
     */
    reclaimed(messages: number, seqs: Ranges, freeSlots: number, everything: boolean): number;
    /** Releases those of `seqs` that are prefetched, each with the rest of its lane. */
    private _releaseNamed;
    /** A lane is released whole or not at all, and those that are `busy` stay. */
    private _releaseNewest;
    /**
     * Notes that prefetched jobs were released. The leader would count those that are reserved as delivered. After a
     * join, it counts all as reserved. But failures must be resent before the first `begin` frame replaces that.
     */
    private _withdraw;
    _releaseAllPrefetched(): void;
    /** How many prefetched jobs could start together. */
    _countStartable(): number;
    /** How many prefetched jobs do not wait for a running one. */
    _countOutsideBusyLanes(): number;
    private _blockedLanes;
    get _prefetched(): number;
    get _running(): number;
    get _isExclusive(): boolean;
    /** The shortest so far, or 0 while that is in doubt. */
    get _roundTripS(): number;
    private get _isMeasured();
    /** Returns the `settle` frames to send. The next ones wait until these are confirmed, which batches acks. */
    takeSettles(now: number): Settle[];
    /** One frame for each reason and trace. The first has neither. */
    private _settlesOf;
    /** The begun and the reserved seqs to report now, if any. No job begins until `reported` is called. */
    takeBegin(now: number, isLast: boolean): number[][] | null;
    reported(): void;
    get _extendAt(): number;
    get allConfirmed(): boolean;
    /** Whether all outcomes that need a commit are confirmed. Waiting longer would bring released messages back. */
    get _mayLeave(): boolean;
    get isIdle(): boolean;
    _hasConfirmed(outcomes: number): boolean;
    /** Outcomes that are sent and not confirmed. Extensions are left out, because their messages may be lost. */
    private get _unconfirmed();
    /** Outcomes to send after a reconnect. A release that was sent is final, because another worker may have the job. */
    private get _afterReconnect();
    /** The fields of a `work` frame that name the failures whose retry another worker may have. */
    weakClaims(): {
        failed: number[];
        delays_ms: (number | null)[];
    };
    /** All messages that this worker holds, or whose outcomes it would send after a reconnect. */
    claims(): number[];
}
export {};
