/** The sizes of batches with jobs that have failed. A port of `client/consumer/batch_sizes.py`, which has the rules. */
import type { BatchOutcome, Job } from "./job.js"

export const SPLIT_AFTER = 5
const REMEMBERED_JOBS_MAX = 16_384
const DELAYED: BatchOutcome = { _exemptsFailures: true }

export class BatchSizes {
  private readonly _lastFailures = new Map<number, BatchOutcome>() // by seq, the oldest first
  private readonly _failedBatches = new Set<BatchOutcome>() // those with a failure since the last `_beginBatch`
  private _grownSize = 0

  /**
   * Resets the size that batches have grown to, if a batch has failed whole. That is decided only when the next begins,
   * because a success may come last.
   */
  _beginBatch(): void {
    for (const batch of this._failedBatches) if (!batch._exemptsFailures) this._grownSize = 0
    this._failedBatches.clear()
  }

  /** The most jobs in a batch with `job`, if the program asks for `limit`. */
  _sizeFor(job: Job, limit: number, splitAfter: number | null): number {
    const failures = job._failures
    if (!failures || splitAfter === null || this._lastFailures.get(job.seq)?._exemptsFailures) return limit
    if (job._maxDeliver && job._maxDeliver <= failures + 1) return 1
    const quarterings = Math.max(0, failures + 1 - splitAfter)
    const quartered = Math.floor(limit / 4 ** quarterings)
    return Math.min(limit, Math.max(1, quartered, this._grownSize))
  }

  /** Records that the program gets `jobs` as one batch. */
  _noteBatch(jobs: Job[], splitAfter: number | null): void {
    const batch = { _exemptsFailures: false }
    for (const job of jobs) {
      job._batch = batch
      if (splitAfter !== null && job._failures >= splitAfter) this._grownSize++
    }
  }

  _noteSuccess(job: Job): void {
    this._lastFailures.delete(job.seq)
    if (job._batch) job._batch._exemptsFailures = true
  }

  _noteFailure(job: Job, hasDelay: boolean): void {
    const failures = this._lastFailures
    failures.delete(job.seq)
    if (hasDelay) failures.set(job.seq, DELAYED)
    else if (job._batch) {
      const hasOneAttemptLeft = job._failures + 2 === job._maxDeliver
      if (!(job._hasRaised && hasOneAttemptLeft)) failures.set(job.seq, job._batch)
      this._failedBatches.add(job._batch)
    }
    if (failures.size > REMEMBERED_JOBS_MAX) failures.delete(failures.keys().next().value!)
  }
}
