/**
 * Sends a worker's transactions over one connection, and joins them if more wait than may be in flight.
 * `client/consumer/transaction_queue.py` explains why that is safe.
 */
import { Kind, type NodeConnection } from "../network/connection.js"
import { type Undecided, newAttempt } from "./commit_inquiry.js"
import type { Attempt } from "../conditions.js"
import { LanyingError, unavailable } from "../errors.js"
import type { Job } from "./job.js"
import { type JointPart, Joiner, encodeJoint } from "../producer/joint.js"
import { inMicrotask } from "../platform/platform.js"
import { type Ack, acksOf } from "../producer/publisher.js"

const REQUESTS_MAX = 4
const JOBS_MAX = 1_024

interface WaitingTransaction extends JointPart {
  jobs: Job[]
  batch: Uint8Array
  undecided: Undecided[]
  resolve(acks: Ack[]): void
  reject(error: unknown): void
}

export class TransactionQueue {
  private readonly _joiner = new Joiner()
  private _waiting: WaitingTransaction[] = []
  private _requests = 0

  constructor(
    private readonly _conn: NodeConnection,
    private readonly _work: number,
    private readonly _log: string,
    private readonly _freeAttempts: Attempt[],
  ) {}

  /**
   * Makes one attempt to commit `batch`, whose content is `part`. If a joint transaction fails, the attempt goes on,
   * and one whose outcome is unknown is added to `undecided`.
   */
  _commit(jobs: Job[], batch: Uint8Array, part: JointPart, undecided: Undecided[]): Promise<Ack[]> {
    inMicrotask(() => this._fill())
    return new Promise((resolve, reject) => this._waiting.push({ ...part, jobs, batch, undecided, resolve, reject }))
  }

  private _fill(): void {
    if (this._requests >= REQUESTS_MAX) return
    for (const txn of this._waiting.splice(0)) {
      if (txn.jobs.some((job) => job.lost)) txn.reject(new LanyingError("lost", "a job is lost"))
      else if (!this._conn._isOpen) txn.reject(unavailable("the connection has ended", "definite"))
      else this._waiting.push(txn)
    }
    while (this._waiting.length && this._requests < REQUESTS_MAX) void this._send(this._take())
  }

  private _take(): WaitingTransaction[] {
    let count = 0
    let jobs = 0
    if (this._waiting.length > REQUESTS_MAX - this._requests)
      for (const txn of this._joiner._joinable(this._waiting)) {
        jobs += txn.jobs.length
        if (jobs > JOBS_MAX) break
        if (!txn.conditions !== !this._waiting[0].conditions) break // conditions may have to wait for a row
        count++
      }
    return this._waiting.splice(0, count || 1)
  }

  private async _send(taken: WaitingTransaction[]): Promise<void> {
    const seqs = taken.flatMap((txn) => txn.jobs.map((job) => job.seq))
    // The log repeats the refusal of an attempt, so a joint transaction must not use that of a part.
    const joint = taken.length > 1 && newAttempt(this._freeAttempts)
    let isDecided = true
    this._requests++
    try {
      const batch = joint ? encodeJoint(...joint, taken, joint) : taken[0].batch
      const reply = await this._conn.ask(Kind.transact, { work: this._work, seqs }, [batch])
      const acks = acksOf(reply, this._log)
      this._joiner._noteStored(taken.length)
      for (const txn of taken) txn.resolve(acks.splice(0, txn.drafts.length))
    } catch (error) {
      this._joiner._noteRefused(taken, error as LanyingError)
      isDecided = (error as LanyingError).outcome !== "unknown"
      if (joint) {
        let offset = 0
        for (const txn of taken) {
          if (!isDecided) txn.undecided.push([joint, offset])
          offset += txn.drafts.length
        }
        this._waiting.unshift(...taken)
      } else taken[0].reject(error)
    }
    if (joint && isDecided) this._freeAttempts.push(joint)
    this._requests--
    this._fill()
  }
}
