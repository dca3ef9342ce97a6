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
import type { Fields } from "../codec.js"
import { BeginReports } from "./begin_reports.js"
import { type DeliveredRun, type Ranges, ascending, has } from "./decoding.js"
import { AckKind, type Job } from "./job.js"
import { type JobsBySeq, Outcomes, type Settle } from "./outcomes.js"
import { type JobOwner, PrefetchedJobs, SENT, UNSENT } from "./prefetched.js"
import { type WeakClaims, weakClaimsOf } from "./rejoining.js"

const EXTENDS_PER_TIMEOUT = 3
const DRIFT = 0.001
const RTT_SAMPLES = 3

type GroupSettings = { mode: string; ack_timeout_s: number; max_deliver: number; filters: string[] }

export class InflightJobs {
  /** The running jobs, and their lanes. */
  private readonly _begun: JobsBySeq = new Map()
  private readonly _busy = new Set<number | null>()
  readonly _outcomes = new Outcomes()
  readonly _prefetched: PrefetchedJobs
  readonly _reports: BeginReports
  // `joined` and `takeSettles` set these before any use.
  private _askedAt!: number
  private _beginS!: number
  private _ackTimeoutS!: number
  private _rttS!: number
  private _rttSamples!: number
  private _offsetS!: number // a lower bound on our clock minus the leader's
  private _heardAt!: number
  private _ownedAt!: number // jobs received before `_ownedBefore` were certainly ours at this time
  private _ownedBefore!: number
  private _extendedAt!: number
  private _wantsCheck!: boolean

  constructor(owner: JobOwner) {
    this._prefetched = new PrefetchedJobs(owner, this._outcomes, this._begun, this._busy)
    this._reports = new BeginReports(this._outcomes, this._prefetched)
  }

  // ----------------------------------------------------------------------------------------- frames from the leader
  joined(working: Fields, lost: Ranges, askedAt: number, now: number): void {
    const { options, begin_ms, clock, reports } = working
    const { mode, ack_timeout_s, max_deliver, filters } = options as GroupSettings
    this._prefetched._maxDeliver = max_deliver
    this._prefetched._mode = mode
    this._ackTimeoutS = ack_timeout_s
    this._beginS = (begin_ms as number) / 1000
    // The leader may be the same, and then it may have kept the deadlines of our jobs.
    this._extendedAt = this._begun.size || this._prefetched._ready.size ? -Infinity : askedAt
    this._rttS = Infinity
    this._rttSamples = 0
    this._prefetched._updateGaps(() => UNSENT)
    this._sampleClock(clock as number, askedAt, now)
    // Only the claimed jobs get more time, so one that was lost earlier becomes overdue and frees its lane.
    for (const job of this._begun.values()) if (!job.lost) job._keptAt = askedAt
    this.lose(lost)
    this._outcomes._resend(lost)
    this._reports._joined(this._begun.values(), !!reports)
    if (this._prefetched._releaseOtherTopics(filters)) this._reports._withdraw()
  }

  private _sampleClock(clockMs: number, askedAt: number, now: number): void {
    const clock = clockMs / 1000
    const kept = this._rttSamples ? this._offsetS - DRIFT * (now - this._heardAt) : -Infinity
    this._offsetS = Math.max(askedAt - clock, kept)
    this._ownedAt = this._offsetS + clock
    this._ownedBefore = askedAt
    this._heardAt = now
    this._rttS = Math.min(this._rttS, now - askedAt)
    this._rttSamples++
    this._wantsCheck = false
  }

  delivered(clock: number, runs: DeliveredRun[], now: number, previous?: number | null): void {
    const transit = { leftAt: this._offsetS + clock / 1000, arrivedAt: now }
    if (now - transit.leftAt > this._ackTimeoutS / EXTENDS_PER_TIMEOUT) this._extendedAt = -Infinity
    this._prefetched._add(clock, runs, transit, previous ?? 0)
  }

  settled(number: number, clock: number, lost: Ranges, now: number): void {
    this._outcomes._sent = this._outcomes._sent.filter((settle) => settle.number > number)
    this.lose(lost)
    if (this._outcomes._sent.length) return
    this._sampleClock(clock, this._askedAt, now)
    this._outcomes._confirm()
    this._prefetched._updateGaps((heardAt) => (heardAt === SENT ? clock : heardAt))
  }

  lose(lost: Ranges): void {
    if (!lost.length) return
    const { _acked, _acksSent, _failed, _failedSent } = this._outcomes
    const known = [...this._begun.values(), ..._acked.values(), ..._acksSent.values()]
    known.push(...this._prefetched._ready.values(), ..._failed, ..._failedSent)
    for (const job of known) job.lost ||= has(lost, job.seq)
    for (const job of this._prefetched._ready.values()) if (job.lost) this._prefetched._removeReady(job)
    for (const job of known) if (has(lost, job.seq)) this._prefetched._releaseSuccessors(job)
  }

  // ------------------------------------------------------------------------------------------------ for the program
  /** Starts the next job and returns it, or returns null if none may begin now. */
  nextJob(now: number, fits?: (job: Job) => boolean): Job | null {
    const job = this._nextStartable(now, fits)
    if (!job) return null
    this._reports._noteStart(job)
    this._prefetched._removeReady(job)
    job._keptAt = now
    this._begun.set(job.seq, job)
    this._busy.add(job.lane)
    return job
  }

  /** The job that `nextJob` would return. If there is none, the next frames ask for what a job still needs. */
  _nextStartable(now: number, fits?: (job: Job) => boolean): Job | null {
    this._prefetched._fits = fits
    const [job] = this._prefetched._free()
    if (!job && !this._begun.size) this._reports._noteIdle(now)
    if (!job) return null
    const ownedAt = this._ownedBefore >= job._transit.arrivedAt ? this._ownedAt : job._transit.leftAt
    const isMeasured = this._isMeasured
    this._wantsCheck = !isMeasured || now - ownedAt > this._beginS / 2
    if (!isMeasured || now - ownedAt > this._beginS + this._rttS) return null
    return this._reports._admits(job) ? job : null
  }

  /** The jobs that the program has started and not ended. */
  get begun(): Job[] {
    return [...this._begun.values()]
  }

  end(job: Job, kind: number, reason = "", delayMs: number | null = null): void {
    if (job.ended) return
    this._finish(job)
    if (job.lost) return
    if (kind !== AckKind.ack) this._prefetched._releaseSuccessors(job)
    this._outcomes._add(job, kind, reason, delayMs)
  }

  /** Ends `job` after a transaction has acknowledged it, or found it `lost`. */
  settledByTransaction(job: Job, lost: boolean): void {
    job.lost = lost
    this._finish(job)
    if (lost) this._prefetched._releaseSuccessors(job)
  }

  private _finish(job: Job): void {
    job.ended = true
    // Even a transaction that seems lost may yet settle a redelivery.
    if (job._inTransaction && this._prefetched._ready.has(job.seq)) {
      this._prefetched._release([this._prefetched._ready.get(job.seq)!])
      this._prefetched._releaseSuccessors(job)
    }
    if (this._begun.get(job.seq) === job) this._drop(job) // otherwise it was lost, and may have come again
  }
  private _drop({ seq, lane }: Job): void {
    this._begun.delete(seq)
    this._busy.delete(lane)
  }

  /**
   * Releases the prefetched jobs that the leader asks for, and returns their number. Unless that is `everything`, it
   * keeps those for its own `freeSlots`, or two slow workers could pass a job back and forth for ever.
   */
  reclaimed(messages: number, seqs: Ranges, freeSlots: number, everything: boolean): number {
    const before = this._prefetchedCount
    if (everything) this._releaseAllPrefetched()
    else if (!seqs.length) this._prefetched._releaseNewest(Math.min(messages, before - freeSlots), this._busy)
    else if (!freeSlots || !this._prefetched._countStartable()) this._prefetched._releaseNamed(seqs)
    const released = before - this._prefetchedCount
    if (released) this._reports._withdraw()
    return released
  }

  // --------------------------------------------------------------------------------------------------- for `Demand`
  _releaseAllPrefetched(): void {
    if (!this._prefetchedCount) return
    this._prefetched._releaseNewest(this._prefetchedCount, new Set())
    this._reports._withdraw()
  }

  get _prefetchedCount(): number {
    return this._prefetched._ready.size
  }
  get _running(): number {
    return this._begun.size
  }
  get _isExclusive(): boolean {
    return this._prefetched._mode === "exclusive"
  }
  /** The shortest round trip to the leader so far, or 0 while that is in doubt. */
  get _roundTripS(): number {
    return this._isMeasured ? this._rttS : 0
  }
  private get _isMeasured(): boolean {
    return this._rttS <= this._beginS || this._rttSamples >= RTT_SAMPLES
  }

  // ---------------------------------------------------------------------------------------------- for the connection
  /** Returns the `settle` frames to send. The next ones wait until these are confirmed, which batches acks. */
  takeSettles(now: number): Settle[] {
    if (this._outcomes._sent.length) return []
    if (this.allConfirmed && !this._wantsCheck && now < this._extendAt) return []
    const kept: Job[] = []
    if (now >= this._extendAt) {
      this._extendedAt = now // the leader says which of these are lost
      for (const job of this._begun.values())
        if (job.guarded) {
          job._keptAt = now
          if (!job.lost) kept.push(job)
        } else if (now - job._keptAt >= this._ackTimeoutS * (1 + 1 / EXTENDS_PER_TIMEOUT)) {
          // Its ack timeout has expired. The leader waits for its successors to be released. The leader's timer started
          // slightly later than ours, hence the margin.
          job.lost = true
          this._drop(job)
          this._prefetched._releaseSuccessors(job)
        }
      kept.push(...this._prefetched._ready.values())
    }
    this._wantsCheck = false
    this._askedAt = now
    this._prefetched._updateGaps((heardAt) => (isNaN(heardAt) ? SENT : heardAt))
    return this._outcomes._send(kept)
  }

  /** Returns the begun and the reserved seqs to report now, if any. No job begins until `reported` is called. */
  takeBegin(now: number, isLast: boolean): number[][] | null {
    return this._reports._take(now, isLast)
  }
  reported(): void {
    this._reports._isReporting = false
  }

  get _extendAt(): number {
    return this._extendedAt + this._ackTimeoutS / EXTENDS_PER_TIMEOUT
  }
  /** How many jobs have ended with an outcome. */
  get outcomes(): number {
    return this._outcomes._count
  }
  get allConfirmed(): boolean {
    return this._outcomes._allConfirmed
  }
  get isIdle(): boolean {
    return this.allConfirmed && !this._begun.size
  }

  weakClaims(): WeakClaims {
    return weakClaimsOf(this._outcomes._unconfirmed)
  }

  /** All messages that this worker holds, or whose outcomes it would send after a reconnect. */
  claims(): number[] {
    const unconfirmed = this._outcomes._afterReconnect.map(([, seq]) => seq)
    const jobs = [...this._begun.values(), ...this._prefetched._ready.values()].filter((job) => !job.lost)
    return ascending([...unconfirmed, ...this._outcomes._acked.keys(), ...jobs.map((job) => job.seq)])
  }
}
