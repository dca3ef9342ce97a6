import type { DeliveredRun, Ranges } from "./decoding.js";
import { Job, type Transit } from "./job.js";
import type { JobsBySeq, Outcomes } from "./outcomes.js";
/** The most messages that one worker may hold. */
export declare const HELD_MAX = 65536;
export declare const UNSENT: number;
export declare const SENT: number;
export type JobOwner = ConstructorParameters<typeof Job>[0];
export declare class PrefetchedJobs {
    private readonly _owner;
    private readonly _outcomes;
    private readonly _begun;
    private readonly _busy;
    /** The log of the group. */
    _log: string;
    _maxDeliver: number;
    /** The group's mode. Each join sets it. */
    _mode: string;
    /** Whether a job may join the batch that is being formed. */
    _fits: ((job: Job) => boolean) | undefined;
    /** The jobs, in the order in which they start. */
    readonly _ready: JobsBySeq;
    /** The same jobs by lane, so that a failure touches only its own. */
    private readonly _lanes;
    /** In an exclusive group, the highest seq before the next job that is unpacked, or 0. */
    private _highest;
    /** The seq just before that job. It is lower if that one was out of order. */
    private _previous;
    /** The gaps of each lane. */
    private readonly _gaps;
    /** Starts without jobs. `InflightJobs` keeps `_begun`, the running jobs, and `_busy`, their lanes, up to date. */
    constructor(_owner: JobOwner, _outcomes: Outcomes, _begun: JobsBySeq, _busy: Set<number | null>);
    /** Adds the jobs of a delivery that the leader sent at `clock`. They follow the job `previous`. */
    _add(clock: number, runs: DeliveredRun[], transit: Transit, previous: number): void;
    private _unpack;
    /** Appends `job`, or moves it to the end. */
    private _addReady;
    _removeReady(job?: Job): void;
    private _refuse;
    private _addGap;
    /** Replaces each gap's time with `change(time)`. Null removes the gap. */
    _updateGaps(change: (heardAt: number) => number | null): void;
    private _laneOf;
    /** Yields the jobs that could start now and that `_fits` accepts, in order. */
    _free(): Generator<Job>;
    /** Releases the messages after `seq` in its lane, which must wait for its redelivery. */
    _releaseSuccessors({ seq, lane }: {
        seq: number;
        lane: number | null;
    }): void;
    _release(jobs: Job[]): void;
    /** Releases those of `seqs` that are prefetched, each with the rest of its lane. */
    _releaseNamed(seqs: Ranges): void;
    /**
     * Releases up to `messages` of the newest jobs. A lane is released whole or not at all, and those that are `busy`
     * stay.
     */
    _releaseNewest(messages: number, busy: Set<number | null>): void;
    /** How many prefetched jobs could start together. */
    _countStartable(): number;
    /** How many prefetched jobs do not wait for a running one. */
    _countOutsideBusyLanes(): number;
    private _blockedLanes;
    /**
     * Releases the jobs whose topics match none of `filters`, and returns their number. A redriven dead letter needs no
     * filter.
     */
    _releaseOtherTopics(filters: string[]): number;
}
