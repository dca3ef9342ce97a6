/**
 * The `begin` frames by which a worker announces jobs before they start, if the leader asks for that. No I/O.
 *
 * A port of `client/consumer/begin_reports.py`. A frame also reserves the next jobs, which start without another one.
 */
import type { Job } from "./job.js";
import { type Outcomes } from "./outcomes.js";
import type { PrefetchedJobs } from "./prefetched.js";
export declare class BeginReports {
    private readonly _outcomes;
    private readonly _prefetched;
    /** Whether the leader asks for reports, and whether the first one after a join is still due. */
    private _reports;
    private _mustReport;
    /** Whether a frame has been taken and not yet written. No job starts meanwhile. */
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
    constructor(_outcomes: Outcomes, _prefetched: PrefetchedJobs);
    /** Starts afresh after a join. The first frame will report the `running` jobs, and those with unsent outcomes. */
    _joined(running: Iterable<Job>, reports: boolean): void;
    /** Returns whether `job` may start now. If not, the next frame announces it. */
    _admits(job: Job): boolean;
    _noteStart(job: Job): void;
    /** Records that no job is running, and that none is free to start. */
    _noteIdle(now: number): void;
    /**
     * Has the next frame replace the reservation, because prefetched jobs were released. The leader would count those
     * that are reserved as delivered. After a join, it counts all as reserved. But failures must be resent before the
     * first `begin` frame replaces that.
     */
    _withdraw(): void;
    /** Returns the begun and the reserved seqs to report now, if any. That sets `_isReporting`. */
    _take(now: number, isLast: boolean): number[][] | null;
}
