/**
 * A worker's outcomes, from the end of a job until the leader confirms them. No I/O.
 *
 * A port of `client/consumer/outcomes.py`. One round of `settle` frames is in flight at a time, which batches acks.
 */
import { type JobAck, type Ranges, ascending, has } from "./decoding.js"
import { AckKind, type Job } from "./job.js"
import { outcomesToResend } from "./rejoining.js"

export interface Settle {
  number: number
  reason: string
  trace?: string
  acks: JobAck[]
}
/** Jobs, by their seq. */
export type JobsBySeq = Map<number, Job>

/** Returns the seqs of `jobs` in ascending order, each once. */
export const seqsOf = (jobs: Job[]) => ascending(jobs.map((job) => job.seq))
const acksOf = (kind: number, jobs: Job[]) => seqsOf(jobs).map((seq): JobAck => [kind, seq, null, ""])

export class Outcomes {
  /** How many jobs have ended with an outcome, and how many of those outcomes are sent and confirmed. */
  _count = 0
  private _countSent!: number
  private _countConfirmed = 0
  /** The jobs whose acks are not yet sent. */
  _acked: JobsBySeq = new Map()
  /** The jobs whose acks are sent, and not yet confirmed. */
  _acksSent: JobsBySeq = new Map()
  /** The outcomes other than acks that are not yet sent. */
  _ended: JobAck[] = []
  /** The jobs that have ended without an ack: those whose outcome is not yet sent, and those where it is unconfirmed. */
  _failed: Job[] = []
  _failedSent: Job[] = []
  /** The frames that are not yet confirmed. */
  _sent: Settle[] = []
  /** The number of the last frame. */
  private _number = 0

  _add(job: Job, kind: number, reason: string, delayMs: number | null): void {
    this._count++
    job._outcome = kind
    if (kind === AckKind.ack) this._acked.set(job.seq, job)
    else {
      this._failed.push(job)
      this._ended.push([kind, job.seq, delayMs, reason, job._trace])
    }
  }

  get _unsent(): JobAck[] {
    return [...acksOf(AckKind.ack, [...this._acked.values()]), ...this._ended]
  }

  /** Returns the frames with all unsent outcomes, and with an extension for each of `extended`. They count as sent. */
  _send(extended: Job[]): Settle[] {
    this._sent = this._settlesOf([...this._unsent, ...acksOf(AckKind.extend, extended)])
    this._acksSent = this._acked
    this._acked = new Map()
    this._ended = []
    this._countSent = this._count
    this._failedSent = this._failed
    this._failed = []
    return this._sent
  }

  /** Groups `acks` into one frame for each reason and trace. The first frame has neither. */
  private _settlesOf(acks: JobAck[]): Settle[] {
    const settles = new Map<string, Settle>([["", { number: ++this._number, reason: "", acks: [] }]])
    for (const ack of acks) {
      const [, , , reason, trace] = ack
      const key = trace ? `${reason}\0${trace}` : reason
      if (!settles.has(key)) settles.set(key, { number: ++this._number, reason, trace, acks: [] })
      settles.get(key)!.acks.push(ack)
    }
    return [...settles.values()]
  }

  /** Records that the leader has confirmed the whole round of frames. */
  _confirm(): void {
    this._countConfirmed = this._countSent
    this._failedSent = []
    this._acksSent = new Map()
  }

  /** Marks the unconfirmed outcomes as unsent after a join, except those `lost`. A new leader may not know them. */
  _resend(lost: Ranges): void {
    const claimed = new Set(this._afterReconnect.map(([, seq]) => seq))
    this._ended = this._afterReconnect.filter(([kind, seq]) => kind !== AckKind.ack && !has(lost, seq))
    this._sent = []
    this._acked = new Map([...this._acksSent, ...this._acked].filter(([, job]) => !job.lost))
    this._failed.push(...this._failedSent.filter((job) => claimed.has(job.seq)))
    this._acksSent = new Map()
    this._failedSent = []
  }

  get _allConfirmed(): boolean {
    return !(this._acked.size || this._ended.length || this._sent.length)
  }
  /** Whether all outcomes that need a commit are confirmed. Waiting longer would bring released messages back. */
  get _mayLeave(): boolean {
    return !(this._acked.size || this._ended.length) && this._unconfirmed.every(([kind]) => kind === AckKind.release)
  }
  _hasConfirmed(outcomes: number): boolean {
    return this._countConfirmed >= outcomes || this._allConfirmed
  }

  /** Outcomes that are sent and not confirmed. Extensions are left out, because their messages may be lost. */
  get _unconfirmed(): JobAck[] {
    return this._sent.flatMap((settle) => settle.acks).filter(([kind]) => kind !== AckKind.extend)
  }

  /** The outcomes to send after a reconnect, without the acks that were never sent. */
  get _afterReconnect(): JobAck[] {
    return [...outcomesToResend(this._unconfirmed), ...this._ended]
  }
}
