/** The sizes of batches with jobs that have failed. A port of `client/consumer/batch_sizes.py`, which has the rules. */
import type { Job } from "./job.js"

const REPEATED_FAILURES = 2

export class BatchSizes {
  private _retried = 0 // jobs with repeated failures that were handed out since the last failure

  sizeFor(job: Job, limit: number): number {
    const failures = job._failures
    if (!failures) return limit
    if (job._maxDeliver && job._maxDeliver <= failures + 1) return 1
    const quartered = Math.floor(limit / 4 ** (failures - 1))
    return Math.min(limit, Math.max(1, quartered, this._retried))
  }

  noteBatch(batch: Job[]): void {
    this._retried += batch.filter((job) => job._failures >= REPEATED_FAILURES).length
  }

  noteFailure(): void {
    this._retried = 0
  }
}
