/**
 * A worker's jobs, from their delivery until their outcomes are confirmed. No I/O.
 *
 * | a message is | until | in |
 * |---|---|---|
 * | prefetched | `nextJob` returns it | `prefetched.ts` |
 * | begun | the program reports its outcome | this file |
 * | ended | the leader confirms that outcome | `outcomes.ts` |
 *
 * A port of `client/consumer/inflight.py`, which explains the rules; `tests/web` checks that both behave alike. A job
 * starts only if this worker certainly holds it, no job of its lane is running, and `begin_reports.ts` admits it.
 * A redelivery never starts if a transaction has its earlier job.
 */
import type { Fields } from "../codec.js";
import { BeginReports } from "./begin_reports.js";
import { type DeliveredRun, type Ranges } from "./decoding.js";
import { type Job } from "./job.js";
import { Outcomes, type Settle } from "./outcomes.js";
import { type JobOwner, PrefetchedJobs } from "./prefetched.js";
import { type WeakClaims } from "./rejoining.js";
export declare class InflightJobs {
    /** The running jobs, and their lanes. */
    private readonly _begun;
    private readonly _busy;
    readonly _outcomes: Outcomes;
    readonly _prefetched: PrefetchedJobs;
    readonly _reports: BeginReports;
    private _askedAt;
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
    constructor(owner: JobOwner);
    joined(working: Fields, lost: Ranges, askedAt: number, now: number): void;
    private _sampleClock;
    delivered(clock: number, runs: DeliveredRun[], now: number, previous?: number | null): void;
    settled(number: number, clock: number, lost: Ranges, now: number): void;
    lose(lost: Ranges): void;
    /** Starts the next job and returns it, or returns null if none may begin now. */
    nextJob(now: number, fits?: (job: Job) => boolean): Job | null;
    /** The job that `nextJob` would return. If there is none, the next frames ask for what a job still needs. */
    _nextStartable(now: number, fits?: (job: Job) => boolean): Job | null;
    /** The jobs that the program has started and not ended. */
    get begun(): Job[];
    end(job: Job, kind: number, reason?: string, delayMs?: number | null): void;
    /** Ends `job` after a transaction has acknowledged it, or found it `lost`. */
    settledByTransaction(job: Job, lost: boolean): void;
    private _finish;
    private _drop;
    /**
     * Releases the prefetched jobs that the leader asks for, and returns their number. Unless that is `everything`, it
     * keeps those for its own `freeSlots`, or two slow workers could pass a job back and forth for ever.
     */
    reclaimed(messages: number, seqs: Ranges, freeSlots: number, everything: boolean): number;
    _releaseAllPrefetched(): void;
    get _prefetchedCount(): number;
    get _running(): number;
    get _isExclusive(): boolean;
    /** The shortest round trip to the leader so far, or 0 while that is in doubt. */
    get _roundTripS(): number;
    private get _isMeasured();
    /** Returns the `settle` frames to send. The next ones wait until these are confirmed, which batches acks. */
    takeSettles(now: number): Settle[];
    /** Returns the begun and the reserved seqs to report now, if any. No job begins until `reported` is called. */
    takeBegin(now: number, isLast: boolean): number[][] | null;
    reported(): void;
    get _extendAt(): number;
    /** How many jobs have ended with an outcome. */
    get outcomes(): number;
    get allConfirmed(): boolean;
    get isIdle(): boolean;
    weakClaims(): WeakClaims;
    /** All messages that this worker holds, or whose outcomes it would send after a reconnect. */
    claims(): number[];
}
