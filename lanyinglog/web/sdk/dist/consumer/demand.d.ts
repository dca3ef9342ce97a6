/**
 * How many messages a worker asks the leader for. No I/O.
 *
 * A port of `client/consumer/demand.py`, which explains the rules; `tests/web` checks that both behave alike. A call of
 * `next` that waits is a free slot, and the window is the number of jobs that were started in the last period.
 */
import type { InflightJobs } from "./inflight.js";
/** The fields of a `want` frame. */
type Want = {
    at_once: number;
    in_all: number | null;
    window?: number;
    slots?: number;
};
export declare class Demand {
    private readonly _credit;
    /** Whether the worker always asks for its whole credit. Set it for a program that takes batches. */
    _prefetchesAll: boolean;
    _isStopping: boolean;
    /** When `update` has to be called again, even if nothing happens. */
    dueAt: number;
    private _hasAsked;
    private _window;
    private _periodS;
    private _periodBeganAt;
    private _started;
    private _lastStartAt;
    private _waitingSince;
    private _slotsMax;
    private _received;
    private _sent;
    private _hasSent;
    private _lateAt;
    private _earned;
    private _hasGivenBack;
    constructor(_credit: number);
    joined(now: number): void;
    delivered(messages: number, now: number): void;
    jobStarted(now: number): void;
    slotFreed(freeSlots: number, now: number): void;
    gaveBack(messages: number): void;
    private get _allowance();
    private _noteAsking;
    /** Returns the frame to send before the next `settle`, if any. A stopping worker gives back its `jobs`. */
    update(jobs: InflightJobs, freeSlots: number, now: number): Want | null;
    /**
     * Computes the frame that says what the worker wants now. Returns the last frame if that will do, because one for
     * each job would slow down a worker with a large window.
     */
    private _want;
    private _prefetchMax;
    /**
     * Returns how many jobs to prefetch at the recent rate, and ends the period if it is over. Within a period, the
     * window grows with each start.
     */
    private _currentWindow;
    private _beginPeriod;
}
export {};
