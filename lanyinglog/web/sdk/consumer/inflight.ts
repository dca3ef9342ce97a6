/**
 * A worker's in-flight jobs and unconfirmed acks. No I/O.
 *
 * A port of `client/consumer/inflight.py`, which explains the rules; `tests/web` checks that both behave alike. A job
 * starts only if this worker certainly holds it. Unconfirmed outcomes are resent on reconnect. One job per lane runs at
 * a time, and if it fails, its successors are released. If the leader asks for it, a job is announced before it starts.
 * A redelivery never starts if a transaction has its earlier job. Unless the leader fences deliveries, it starts only
 * after the leader has extended it.
 */
import { type Message, decodeRun } from "../batch.js"
import { type Fields, type Frame, crc32c, pack, unpack, viewOf } from "../codec.js"
import { damaged } from "../errors.js"
import { AckKind, Job, type Transit } from "./job.js"
import { uncovered } from "../routes.js"

/** The most messages that one worker may hold. */
export const HELD_MAX = 65_536
const WEAK_CLAIMS_MAX = 2048
const EXTENDS_PER_TIMEOUT = 3
const DRIFT = 0.001
const RTT_SAMPLES = 3
const QUICK_S = 0.01
const RESERVED_MAX = 1024
const RESERVED_S = 0.25

/** The outcome of one message. A delay of null means the group's backoff. */
export type JobAck = [kind: number, seq: number, delayMs: number | null, reason: string, trace?: string]
export interface Settle {
  number: number
  reason: string
  trace?: string
  acks: JobAck[]
}
type Ranges = [start: number, stop: number][]
interface DeliveredRun {
  seqs: number[]
  firstSeq: number
  timestamp: bigint
  deliveries: number
  /** For each of `seqs`, if it is a redelivery and the leader tells. */
  failures: number[]
  run: Uint8Array
}
/**
 * The messages of one lane that are due for redelivery, by seq. Their successors are released too, unless the leader
 * sent them after the value: the time, on its clock, by which it knew. Until then that is `UNSENT` or `SENT`.
 */
type Gaps = Map<number, number>
const UNSENT = NaN
const SENT = Infinity
type Jobs = Map<number, Job>
type GroupSettings = { mode: string; ack_timeout_s: number; max_deliver: number; filters?: string[] }

const has = (ranges: Ranges, seq: number) => ranges.some(([start, stop]) => start <= seq && seq < stop)
const ascending = (seqs: Iterable<number>) => [...new Set(seqs)].sort((one, other) => one - other)

/** Decodes delta-encoded ranges of seqs. */
export function readRanges(body: Uint8Array): Ranges {
  const ranges: Ranges = []
  let last = 0
  if (body.length) {
    const flat = unpack(body) as number[]
    for (let at = 0; at < flat.length; at += 2) ranges.push([(last += flat[at]), (last += flat[at + 1])])
  }
  return ranges
}
export function flatRanges(seqs: number[]): number[] {
  const flat: number[] = []
  let last = 0
  for (const seq of seqs) {
    if (flat.length && seq === last) flat[flat.length - 1]++
    else flat.push(seq - last, 1)
    last = seq + 1
  }
  return flat
}
export const packRanges = (seqs: number[]) => (seqs.length ? pack(flatRanges(seqs)) : new Uint8Array())

export function readDeliver({ header, body }: Frame): DeliveredRun[] {
  const view = viewOf(body)
  const runs: DeliveredRun[] = []
  const failures = [...((header.failures ?? []) as number[])]
  let heads = 0
  for (let at = 0; at < body.length;) {
    const firstSeq = Number(view.getBigUint64(at, true))
    const runAt = at + 24 + 8 * view.getUint16(at + 22, true)
    const end = runAt + view.getUint32(at + 16, true)
    const seqs: number[] = []
    for (let pair = at + 24; pair < runAt; pair += 8)
      for (let index = 0; index < view.getUint32(pair + 4, true) && index < 65_536; index++)
        seqs.push(firstSeq + view.getUint32(pair, true) + index)
    heads = crc32c(body.subarray(at, runAt), heads)
    const deliveries = view.getUint16(at + 20, true)
    runs.push({
      seqs,
      firstSeq,
      timestamp: view.getBigUint64(at + 8, true),
      deliveries,
      failures: deliveries > 1 ? failures.splice(0, seqs.length) : [],
      run: body.subarray(runAt, end),
    })
    at = end
  }
  if (heads !== header.crc) throw damaged()
  return runs
}

export function encodeAcks(acks: JobAck[]): Uint8Array {
  const body = new Uint8Array(21 * acks.length)
  const view = viewOf(body)
  acks.forEach(([kind, seq, delayMs], index) => {
    body[21 * index] = kind
    view.setBigUint64(21 * index + 1, BigInt(seq), true)
    view.setUint32(21 * index + 9, 1, true)
    view.setBigInt64(21 * index + 13, BigInt(delayMs ?? -1), true)
  })
  return body
}

export class InflightJobs {
  /** The log of the group. */
  _log = "main"
  _maxDeliver = 0
  /** Whether a job may join the batch that is being formed. */
  private _fits: ((job: Job) => boolean) | undefined
  outcomes = 0
  private _ready: Jobs = new Map() // in the order in which they start
  private _lanes = new Map<number | null, Set<Job>>() // the same by lane, so that a failure touches only its own
  private _begun: Jobs = new Map()
  private _busy = new Set<number | null>() // lanes with a running job
  private _gaps = new Map<number | null, Gaps>() // by lane
  private _acked: Jobs = new Map() // acks not yet sent
  private _acksSent: Jobs = new Map() // acks sent, not yet confirmed
  private _unverified = new Set<Job>() // redeliveries that may not start yet
  private _ended: JobAck[] = []
  private _failed: Job[] = []
  private _failedSent: Job[] = []
  /** Only an older leader needs that (`client/consumer/rejoining.py`). */
  private _resendsReleases!: boolean
  private _sent: Settle[] = []
  private _number = 0
  private _outcomesConfirmed = 0
  // `joined` and `takeSettles` set these before any use.
  private _outcomesSent!: number
  private _verifying!: Job[] // the unverified jobs that the unconfirmed settles extend
  private _askedAt!: number
  private _mode!: string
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
  private _fences!: boolean
  private _reports!: boolean
  private _mustReport!: boolean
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

  constructor(private readonly _owner: ConstructorParameters<typeof Job>[0]) {}

  // ----------------------------------------------------------------------------------------- frames from the leader
  joined(working: Fields, lost: Ranges, askedAt: number, now: number): void {
    const { options, begin_ms, clock, reports, fences, wants } = working
    const { mode, ack_timeout_s, max_deliver, filters = [">"] } = options as GroupSettings
    this._maxDeliver = max_deliver
    this._mode = mode
    this._fences = !!fences
    this._ackTimeoutS = ack_timeout_s
    this._beginS = (begin_ms as number) / 1000
    // The leader may be the same, and then it may have kept the deadlines of our jobs.
    this._extendedAt = this._begun.size || this._ready.size ? -Infinity : askedAt
    this._rttS = Infinity
    this._rttSamples = 0
    this._updateGaps(() => UNSENT)
    this._sampleClock(clock as number, askedAt, now)
    // Only the claimed jobs get more time, so one that was lost earlier becomes overdue and frees its lane.
    for (const job of this._begun.values()) if (!job.lost) job._keptAt = askedAt
    this.lose(lost)
    // A new leader may not know unconfirmed outcomes, so they are resent.
    const claimed = new Set(this._afterReconnect.map(([, seq]) => seq))
    this._ended = this._afterReconnect.filter(([kind, seq]) => kind !== AckKind.ack && !has(lost, seq))
    this._sent = []
    this._acked = new Map([...this._acksSent, ...this._acked].filter(([, job]) => !job.lost))
    this._failed.push(...this._failedSent.filter((job) => claimed.has(job.seq)))
    this._resendsReleases = !wants
    this._acksSent = new Map()
    this._failedSent = []
    this._reports = this._mustReport = !!reports
    this._isReporting = this._mustReportFirst = false
    this._wanted = this._announced = null
    this._reserved = new Set()
    this._unreported = [...this._begun.values(), ...this._acked.values(), ...this._failed]
    this._releaseOtherTopics(filters)
  }

  /** Releases the prefetched jobs whose topics match none of `filters`. A redriven dead letter needs no filter. */
  private _releaseOtherTopics(filters: string[]): void {
    const jobs = [...this._ready.values()].filter((job) => job.originalSeq === job.seq)
    const others = jobs.filter((job) => uncovered([job.topic], filters).length)
    this._releaseNamed(others.map(({ seq }) => [seq, seq + 1]))
    if (others.length) this._withdraw()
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

  delivered(clock: number, runs: DeliveredRun[], now: number): void {
    const transit = { leftAt: this._offsetS + clock / 1000, arrivedAt: now }
    if (now - transit.leftAt > this._ackTimeoutS / EXTENDS_PER_TIMEOUT) this._extendedAt = -Infinity
    this._updateGaps((heardAt) => (clock > heardAt ? null : heardAt))
    for (const run of runs)
      decodeRun(run.run, 0, run.timestamp).forEach((message, index) => this._unpack(transit, run, message, index))
  }

  private _unpack(transit: Transit, run: DeliveredRun, message: Message, index: number): void {
    const seq = run.seqs[index]
    const lane = this._laneOf(message.key)
    this._removeReady(this._ready.get(seq)) // a redelivery replaces the older job for the same message
    if (run.deliveries > 1 && this._begun.has(seq)) this._begun.get(seq)!.lost = true
    const gaps = this._gaps.get(lane)
    gaps?.delete(seq)
    for (const ahead of gaps?.keys() ?? []) if (ahead < seq) return this._refuse(seq, lane)
    const timestamp = run.timestamp + BigInt(seq - run.firstSeq)
    const successors = run.deliveries > 1 && lane !== null ? [...(this._lanes.get(lane) ?? [])] : []
    const job = new Job(this._owner, message, seq, timestamp, run.deliveries, lane, transit)
    job.log = this._log
    job._failures = run.failures[index] ?? run.deliveries - 1
    job._maxDeliver = this._maxDeliver
    if (run.deliveries > 1 && !this._fences) this._unverified.add(job)
    this._addReady(job)
    for (const one of successors) if (one.seq > seq) this._addReady(one)
  }

  /** Appends `job`, or moves it to the end. */
  private _addReady(job: Job): void {
    this._removeReady(job)
    this._ready.set(job.seq, job)
    this._lanes.set(job.lane, (this._lanes.get(job.lane) ?? new Set<Job>()).add(job))
  }
  private _removeReady(job?: Job): void {
    if (!job || !this._ready.delete(job.seq)) return
    const jobs = this._lanes.get(job.lane)!
    if (jobs.delete(job) && !jobs.size) this._lanes.delete(job.lane)
  }

  private _refuse(seq: number, lane: number | null): void {
    this._ended.push([AckKind.release, seq, null, ""])
    if (lane !== null) this._addGap(seq, lane)
  }
  private _addGap(seq: number, lane: number): void {
    this._gaps.set(lane, (this._gaps.get(lane) ?? new Map()).set(seq, UNSENT))
  }
  /** Replaces each gap's time with `change(time)`. Null removes the gap. */
  private _updateGaps(change: (heardAt: number) => number | null): void {
    for (const [lane, gaps] of this._gaps) {
      for (const [seq, heardAt] of gaps) {
        const changed = change(heardAt)
        if (changed === null) gaps.delete(seq)
        else gaps.set(seq, changed)
      }
      if (!gaps.size) this._gaps.delete(lane)
    }
  }

  private _laneOf(key: Uint8Array | null): number | null {
    return this._mode === "exclusive" ? 0 : this._mode === "key_shared" && key ? crc32c(key) : null
  }

  settled(number: number, clock: number, lost: Ranges, now: number): void {
    this._sent = this._sent.filter((settle) => settle.number > number)
    this.lose(lost)
    if (this._sent.length) return
    this._sampleClock(clock, this._askedAt, now)
    this._outcomesConfirmed = this._outcomesSent
    this._failedSent = []
    for (const job of this._verifying) this._unverified.delete(job)
    this._acksSent = new Map()
    this._updateGaps((heardAt) => (heardAt === SENT ? clock : heardAt))
  }

  lose(lost: Ranges): void {
    if (!lost.length) return
    const known = [...this._begun.values(), ...this._acked.values(), ...this._acksSent.values()]
    known.push(...this._ready.values(), ...this._failed, ...this._failedSent)
    for (const job of known) job.lost ||= has(lost, job.seq)
    for (const job of this._ready.values()) if (job.lost) this._removeReady(job)
    for (const job of known) if (has(lost, job.seq)) this._releaseSuccessors(job)
  }

  // ------------------------------------------------------------------------------------------------ for the program
  /** The next job, or null if there is none that may begin now. */
  nextJob(now: number, fits?: (job: Job) => boolean): Job | null {
    const job = this._nextStartable(now, fits)
    if (!job) return null
    if (this._reports && job !== this._announced) this._unreported.push(job)
    this._removeReady(job)
    job._keptAt = now
    this._begun.set(job.seq, job)
    this._busy.add(job.lane)
    return job
  }

  /** The job that `nextJob` would return. If there is none, the next frames ask for what a job still needs. */
  _nextStartable(now: number, fits?: (job: Job) => boolean): Job | null {
    this._fits = fits
    const [job] = this._free()
    if (!job && !this._begun.size && this._hasBegun) this._idleAt = Math.min(this._idleAt, now)
    if (!job) return null
    const ownedAt = this._ownedBefore >= job._transit.arrivedAt ? this._ownedAt : job._transit.leftAt
    const isMeasured = this._isMeasured
    this._wantsCheck = !isMeasured || now - ownedAt > this._beginS / 2
    if (!isMeasured || now - ownedAt > this._beginS + this._rttS || this._unverified.has(job)) return null
    if (!this._reports) return job
    if (!this._isReporting && (job === this._announced || this._reserved.has(job))) return job
    this._wanted = this._isReporting ? null : job
    return null
  }

  private *_free(): Generator<Job> {
    const skippedLanes = new Set<number | null>()
    for (const job of this._ready.values()) {
      const isBlocked = job.lane === null ? this._begun.get(job.seq)?._inTransaction : this._busy.has(job.lane)
      if (isBlocked || skippedLanes.has(job.lane)) continue
      if (!this._fits || this._fits(job)) yield job
      else if (job.lane !== null) skippedLanes.add(job.lane)
    }
  }

  /** The jobs that the program has started and not ended. */
  get begun(): Job[] {
    return [...this._begun.values()]
  }

  end(job: Job, kind: number, reason = "", delayMs: number | null = null): void {
    if (job.ended) return
    this._finish(job)
    if (job.lost) return
    this.outcomes++
    job._outcome = kind
    if (kind === AckKind.ack) this._acked.set(job.seq, job)
    else {
      this._releaseSuccessors(job)
      this._failed.push(job)
      this._ended.push([kind, job.seq, delayMs, reason, job._trace])
    }
  }

  /** Ends `job` after a transaction has acknowledged it, or found it `lost`. */
  settledByTransaction(job: Job, lost: boolean): void {
    job.lost = lost
    this._finish(job)
    if (lost) this._releaseSuccessors(job)
  }

  private _finish(job: Job): void {
    job.ended = true
    // Even a transaction that seems lost may yet settle a redelivery.
    if (job._inTransaction && this._ready.has(job.seq)) {
      this._release([this._ready.get(job.seq)!])
      this._releaseSuccessors(job)
    }
    if (this._begun.get(job.seq) === job) this._drop(job) // otherwise it was lost, and may have come again
  }
  private _drop({ seq, lane }: Job): void {
    this._begun.delete(seq)
    this._busy.delete(lane)
  }

  /** Releases the messages after `seq` in its lane, which must wait for its redelivery. */
  private _releaseSuccessors({ seq, lane }: { seq: number; lane: number | null }): void {
    if (lane === null) return
    this._addGap(seq, lane)
    this._release([...(this._lanes.get(lane) ?? [])])
  }

  private _release(jobs: Job[]): void {
    for (const job of jobs.sort((one, other) => one.seq - other.seq)) {
      this._removeReady(job)
      this._refuse(job.seq, job.lane)
    }
  }

  /**
   * Releases the prefetched jobs that the leader asks for, and returns their number. Unless that is `everything`, it
   * keeps those for its own `freeSlots`, or two slow workers could pass a job back and forth for ever.
   */
  reclaimed(messages: number, seqs: Ranges, freeSlots: number, everything: boolean): number {
    const before = this._prefetched
    if (everything) this._releaseAllPrefetched()
    else if (!seqs.length) this._releaseNewest(Math.min(messages, before - freeSlots), this._busy)
    else if (!freeSlots || !this._countStartable()) this._releaseNamed(seqs)
    const released = before - this._prefetched
    if (released) this._withdraw()
    return released
  }

  /** Releases those of `seqs` that are prefetched, each with the rest of its lane. */
  private _releaseNamed(seqs: Ranges): void {
    const named = new Set<number>()
    for (const [start, stop] of seqs) for (let seq = start; seq < stop && named.size < HELD_MAX; seq++) named.add(seq)
    const withoutLane: Job[] = []
    for (const job of this._ready.values()) {
      if (!named.has(job.seq)) continue
      if (job.lane === null) withoutLane.push(job)
      else this._releaseSuccessors(job)
    }
    this._release(withoutLane)
  }

  /** A lane is released whole or not at all, and those that are `busy` stay. */
  private _releaseNewest(messages: number, busy: Set<number | null>): void {
    if (messages <= 0) return
    const lanes = Array.from(this._lanes.values(), (jobs) => [...jobs])
    for (const jobs of lanes.sort((lane, other) => other[0].seq - lane[0].seq))
      if (jobs[0].lane !== null && !busy.has(jobs[0].lane) && jobs.length <= messages) {
        this._releaseSuccessors(jobs[0])
        messages -= jobs.length
      }
    if (messages) this._release([...(this._lanes.get(null) ?? [])].slice(-messages))
  }

  /**
   * Notes that prefetched jobs were released. The leader would count those that are reserved as delivered. After a
   * join, it counts all as reserved. But failures must be resent before the first `begin` frame replaces that.
   */
  private _withdraw(): void {
    const isAllReserved = this._mustReport && !this._failed.length
    if (this._reserved.size || this._wanted || isAllReserved) this._mustReportFirst = true
    this._wanted = null // it may be among them, and its caller asks again after the next `begin` frame
  }

  // --------------------------------------------------------------------------------------------------- for `Demand`
  _releaseAllPrefetched(): void {
    if (!this._prefetched) return
    this._releaseNewest(this._prefetched, new Set())
    this._withdraw()
  }

  /** How many prefetched jobs could start together. */
  _countStartable(): number {
    let count = this._lanes.size - this._blockedLanes().length
    const withoutLane = this._lanes.get(null)
    if (withoutLane) count += withoutLane.size - 1
    return count
  }

  /** How many prefetched jobs do not wait for a running one. */
  _countOutsideBusyLanes(): number {
    let count = this._prefetched
    for (const lane of this._blockedLanes()) count -= this._lanes.get(lane)!.size
    return count
  }

  private _blockedLanes(): (number | null)[] {
    return [...this._busy].filter((lane) => lane !== null && this._lanes.has(lane))
  }

  get _prefetched(): number {
    return this._ready.size
  }
  get _running(): number {
    return this._begun.size
  }
  get _isExclusive(): boolean {
    return this._mode === "exclusive"
  }
  /** The shortest so far, or 0 while that is in doubt. */
  get _roundTripS(): number {
    return this._isMeasured ? this._rttS : 0
  }
  private get _isMeasured(): boolean {
    return this._rttS <= this._beginS || this._rttSamples >= RTT_SAMPLES
  }

  // ---------------------------------------------------------------------------------------------- for the connection
  /** Returns the `settle` frames to send. The next ones wait until these are confirmed, which batches acks. */
  takeSettles(now: number): Settle[] {
    if (this._sent.length) return []
    if (this.allConfirmed && !this._wantsCheck && !this._unverified.size && now < this._extendAt) return []
    const acksOf = (kind: number, jobs: Job[]) =>
      ascending(jobs.map((job) => job.seq)).map((seq): JobAck => [kind, seq, null, ""])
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
          this._releaseSuccessors(job)
        }
      kept.push(...this._ready.values())
    }
    const outcomes = [...acksOf(AckKind.ack, [...this._acked.values()]), ...this._ended]
    for (const job of this._unverified) if (this._ready.get(job.seq) !== job) this._unverified.delete(job)
    // The leader counts a message as ours while it commits our outcome, so those wait for the next settles.
    const ended = new Set(outcomes.map(([, seq]) => seq))
    this._verifying = [...this._unverified].filter((job) => !ended.has(job.seq))
    const acks = [...outcomes, ...acksOf(AckKind.extend, [...kept, ...this._verifying])]
    this._acksSent = this._acked
    this._acked = new Map()
    this._ended = []
    this._wantsCheck = false
    this._sent = this._settlesOf(acks)
    this._askedAt = now
    this._outcomesSent = this.outcomes
    this._failedSent = this._failed
    this._failed = []
    this._updateGaps((heardAt) => (isNaN(heardAt) ? SENT : heardAt))
    return this._sent
  }

  /** One frame for each reason and trace. The first has neither. */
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

  /** The begun and the reserved seqs to report now, if any. No job begins until `reported` is called. */
  takeBegin(now: number, isLast: boolean): number[][] | null {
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
      for (const job of this._free()) {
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
    const failed = new Set(this._failed)
    const open = begun.filter((job) => !job.lost && (!job.ended || this._acked.has(job.seq) || failed.has(job)))
    return [open, [...reserved]].map((jobs) => ascending(jobs.map((job) => job.seq)))
  }
  reported(): void {
    this._isReporting = false
  }

  get _extendAt(): number {
    return this._extendedAt + this._ackTimeoutS / EXTENDS_PER_TIMEOUT
  }
  get allConfirmed(): boolean {
    return !(this._acked.size || this._ended.length || this._sent.length)
  }
  /** Whether all outcomes that need a commit are confirmed. Waiting longer would bring released messages back. */
  get _mayLeave(): boolean {
    return !(this._acked.size || this._ended.length) && this._unconfirmed.every(([kind]) => kind === AckKind.release)
  }
  get isIdle(): boolean {
    return this.allConfirmed && !this._begun.size
  }
  _hasConfirmed(outcomes: number): boolean {
    return this._outcomesConfirmed >= outcomes || this.allConfirmed
  }

  /** Outcomes that are sent and not confirmed. Extensions are left out, because their messages may be lost. */
  private get _unconfirmed(): JobAck[] {
    return this._sent.flatMap((settle) => settle.acks).filter(([kind]) => kind !== AckKind.extend)
  }

  /** Outcomes to send after a reconnect. A release that was sent is final, because another worker may have the job. */
  private get _afterReconnect(): JobAck[] {
    return [...this._unconfirmed.filter(([kind]) => this._resendsReleases || kind !== AckKind.release), ...this._ended]
  }

  /** The fields of a `work` frame that name the failures whose retry another worker may have. */
  weakClaims(): { failed: number[]; delays_ms: (number | null)[] } {
    const failures = this._unconfirmed.filter(([kind]) => kind === AckKind.fail).slice(0, WEAK_CLAIMS_MAX)
    return { failed: failures.map(([, seq]) => seq), delays_ms: failures.map(([, , delayMs]) => delayMs) }
  }

  /** All messages that this worker holds, or whose outcomes it would send after a reconnect. */
  claims(): number[] {
    const unconfirmed = this._afterReconnect.map(([, seq]) => seq)
    const jobs = [...this._begun.values(), ...this._ready.values()].filter((job) => !job.lost)
    return ascending([...unconfirmed, ...this._acked.keys(), ...jobs.map((job) => job.seq)])
  }
}
