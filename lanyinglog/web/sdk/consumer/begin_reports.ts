/**
 * The `begin` frames by which a worker announces jobs before they start, if the leader asks for that. No I/O.
 *
 * A port of `client/consumer/begin_reports.py`. A frame also reserves the next jobs, which start without another one.
 */
import type { Job } from "./job.js"
import { type Outcomes, seqsOf } from "./outcomes.js"
import type { PrefetchedJobs } from "./prefetched.js"

const QUICK_S = 0.01
const RESERVED_MAX = 1024
const RESERVED_S = 0.25

export class BeginReports {
  // `_joined` sets those without a value before any use.
  /** Whether the leader asks for reports, and whether the first one after a join is still due. */
  private _reports!: boolean
  private _mustReport!: boolean
  /** Whether a frame has been taken and not yet written. No job starts meanwhile. */
  _isReporting!: boolean
  /** Whether a `begin` frame has to replace the reservation before the next `settle`. */
  _mustReportFirst!: boolean
  private _wanted!: Job | null // starts as soon as a `begin` frame is sent
  private _announced!: Job | null // the job that the last `begin` frame announced
  private _reserved!: Set<Job>
  private _unreported!: Job[] // these began under a reservation
  private _reserves = 0 // the last limit on reserved jobs
  private _reportedAt = -Infinity
  private _idleAt = Infinity // when all jobs had ended; the wait for more does not count towards the rate
  private _hasBegun = false // whether the last `begin` frame announced a job, without which there is no rate

  constructor(
    private readonly _outcomes: Outcomes,
    private readonly _prefetched: PrefetchedJobs,
  ) {}

  /** Starts afresh after a join. The first frame will report the `running` jobs, and those with unsent outcomes. */
  _joined(running: Iterable<Job>, reports: boolean): void {
    this._reports = this._mustReport = reports
    this._isReporting = this._mustReportFirst = false
    this._wanted = this._announced = null
    this._reserved = new Set()
    this._unreported = [...running, ...this._outcomes._acked.values(), ...this._outcomes._failed]
  }

  /** Returns whether `job` may start now. If not, the next frame announces it. */
  _admits(job: Job): boolean {
    if (!this._reports) return true
    if (!this._isReporting && (job === this._announced || this._reserved.has(job))) return true
    this._wanted = this._isReporting ? null : job
    return false
  }

  _noteStart(job: Job): void {
    if (this._reports && job !== this._announced) this._unreported.push(job)
  }
  /** Records that no job is running, and that none is free to start. */
  _noteIdle(now: number): void {
    if (this._hasBegun) this._idleAt = Math.min(this._idleAt, now)
  }

  /**
   * Has the next frame replace the reservation, because prefetched jobs were released. The leader would count those
   * that are reserved as delivered. After a join, it counts all as reserved. But failures must be resent before the
   * first `begin` frame replaces that.
   */
  _withdraw(): void {
    const isAllReserved = this._mustReport && !this._outcomes._failed.length
    if (this._reserved.size || this._wanted || isAllReserved) this._mustReportFirst = true
    this._wanted = null // it may be among them, and its caller asks again after the next `begin` frame
  }

  /** Returns the begun and the reserved seqs to report now, if any. That sets `_isReporting`. */
  _take(now: number, isLast: boolean): number[][] | null {
    const begun = this._unreported
    const isStale = (this._reserved.size || begun.length) && (isLast || now - this._reportedAt >= RESERVED_S)
    if (!this._reports || !(this._wanted || this._mustReport || this._mustReportFirst || isStale)) return null
    const wanted = isLast ? null : this._wanted
    const reserved = (this._reserved = new Set<Job>())
    if (wanted) {
      begun.push((this._announced = wanted))
      const busyS = Math.min(now, this._idleAt) - this._reportedAt
      const expected = (begun.length * QUICK_S) / Math.max(busyS, QUICK_S / RESERVED_MAX)
      this._reserves = Math.min(Math.floor(expected), 2 * this._reserves + 1, RESERVED_MAX)
      for (const job of this._prefetched._free()) {
        if (reserved.size >= this._reserves) break
        if (job !== wanted) reserved.add(job)
      }
    }
    this._wanted = null
    this._unreported = []
    this._reportedAt = now
    this._idleAt = Infinity
    this._hasBegun = !!wanted
    this._mustReport = this._mustReportFirst = false
    this._isReporting = true
    const failed = new Set(this._outcomes._failed)
    const open = begun.filter(
      (job) => !job.lost && (!job.ended || this._outcomes._acked.has(job.seq) || failed.has(job)),
    )
    return [open, [...reserved]].map(seqsOf)
  }
}
