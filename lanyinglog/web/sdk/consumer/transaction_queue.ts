/**
 * Sends a worker's transactions over one connection, and joins them if more wait than may be in flight.
 * `client/consumer/transaction_queue.py` explains why that is safe.
 */
import { Kind, type NodeConnection } from "../network/connection.js"
import { LanyingError, unavailable } from "../errors.js"
import type { Job } from "./job.js"
import { type JointPart, Joiner, encodeJoint } from "../producer/joint.js"
import { inMicrotask, randomBytes } from "../platform/platform.js"
import { type Ack, acksOf } from "../producer/publisher.js"

const REQUESTS_MAX = 4
const JOBS_MAX = 1_024

interface WaitingTransaction extends JointPart {
  jobs: Job[]
  batch: Uint8Array
  noteFailure(error: unknown): void
  resolve(acks: Ack[]): void
  reject(error: unknown): void
}

export class TransactionQueue {
  private readonly _joiner = new Joiner()
  private _waiting: WaitingTransaction[] = []
  private _requests = 0
  /**
   * The id for the attempts of joint transactions. The log repeats the refusal of an attempt, so they must not use that
   * of a part.
   */
  private readonly _attemptId = randomBytes(16)
  private _attempts = 0

  constructor(
    private readonly _conn: NodeConnection,
    private readonly _work: number,
    private readonly _log: string,
  ) {}

  /**
   * Makes one attempt to commit `batch`, whose content is `part`. `noteFailure` gets the error of a joint transaction,
   * after which the attempt goes on.
   */
  _commit(jobs: Job[], batch: Uint8Array, part: JointPart, noteFailure: (error: unknown) => void): Promise<Ack[]> {
    inMicrotask(() => this._fill())
    return new Promise((resolve, reject) => this._waiting.push({ ...part, jobs, batch, noteFailure, resolve, reject }))
  }

  private _fill(): void {
    if (this._requests >= REQUESTS_MAX) return
    for (const txn of this._waiting.splice(0)) {
      if (txn.jobs.some((job) => job.lost)) txn.reject(new LanyingError("lost", "a job is lost"))
      else if (!this._conn._isOpen) txn.reject(unavailable("the connection has ended"))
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
    this._requests++
    try {
      const reply = await this._conn.ask(Kind.transact, { work: this._work, seqs }, [this._encode(taken)])
      const acks = acksOf(reply, this._log)
      this._joiner._noteStored(taken.length)
      for (const txn of taken) txn.resolve(acks.splice(0, txn.drafts.length))
    } catch (error) {
      this._joiner._noteRefused(taken, error as LanyingError)
      if (taken.length > 1) {
        for (const txn of taken) txn.noteFailure(error)
        this._waiting.unshift(...taken)
      } else taken[0].reject(error)
    }
    this._requests--
    this._fill()
  }

  private _encode(taken: WaitingTransaction[]): Uint8Array {
    if (taken.length === 1) return taken[0].batch
    return encodeJoint(new Uint8Array(16), 1, taken, [this._attemptId, ++this._attempts])
  }
}
