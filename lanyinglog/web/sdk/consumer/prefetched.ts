/**
 * A worker's jobs that have not started, in the order in which they will. No I/O.
 *
 * A port of `client/consumer/prefetched.py`. A lane is a set of messages that must be processed in order. One job per
 * lane runs at a time, and if it fails or is lost, its successors are released.
 */
import { type Message, decodeMixed, decodeRun, isMixed } from "../batch.js"
import { crc32c } from "../codec.js"
import { uncovered } from "../routes.js"
import type { DeliveredRun, Ranges } from "./decoding.js"
import { AckKind, Job, type Transit } from "./job.js"
import type { JobsBySeq, Outcomes } from "./outcomes.js"

/** The most messages that one worker may hold. */
export const HELD_MAX = 65_536

/**
 * The messages of one lane that are due for redelivery, by seq. Their successors are released too, unless the leader
 * sent them after the value: the time, on its clock, by which it knew. Until then that is `UNSENT` or `SENT`.
 */
type Gaps = Map<number, number>
export const UNSENT = NaN
export const SENT = Infinity
export type JobOwner = ConstructorParameters<typeof Job>[0]

export class PrefetchedJobs {
  /** The log of the group. */
  _log = "main"
  _maxDeliver = 0
  /** The group's mode. Each join sets it. */
  _mode!: string
  /** Whether a job may join the batch that is being formed. */
  _fits: ((job: Job) => boolean) | undefined
  /** The jobs, in the order in which they start. */
  readonly _ready: JobsBySeq = new Map()
  /** The same jobs by lane, so that a failure touches only its own. */
  private readonly _lanes = new Map<number | null, Set<Job>>()
  /** In an exclusive group, the highest seq before the next job that is unpacked, or 0. */
  private _highest = 0
  /** The seq just before that job. It is lower if that one was out of order. */
  private _previous = 0
  /** The gaps of each lane. */
  private readonly _gaps = new Map<number | null, Gaps>()

  /** Starts without jobs. `InflightJobs` keeps `_begun`, the running jobs, and `_busy`, their lanes, up to date. */
  constructor(
    private readonly _owner: JobOwner,
    private readonly _outcomes: Outcomes,
    private readonly _begun: JobsBySeq,
    private readonly _busy: Set<number | null>,
  ) {}

  /** Adds the jobs of a delivery that the leader sent at `clock`. They follow the job `previous`. */
  _add(clock: number, runs: DeliveredRun[], transit: Transit, previous: number): void {
    this._highest = this._previous = previous
    this._updateGaps((heardAt) => (clock > heardAt ? null : heardAt))
    for (const run of runs) {
      const messages = isMixed(run.run) ? decodeMixed(run.run, run.seqs) : decodeRun(run.run, 0, run.timestamp)
      messages.forEach((message, index) => this._unpack(transit, run, message, index))
    }
  }

  private _unpack(transit: Transit, run: DeliveredRun, message: Message, index: number): void {
    const seq = run.seqs[index]
    const lane = this._laneOf(message.key)
    const previous = this._previous === this._highest ? this._previous : 0
    if (this._mode === "exclusive") {
      this._highest = Math.max(this._highest, seq)
      this._previous = seq
    }
    this._removeReady(this._ready.get(seq)) // a redelivery replaces the older job for the same message
    if (run.deliveries > 1 && this._begun.has(seq)) this._begun.get(seq)!.lost = true
    const gaps = this._gaps.get(lane)
    gaps?.delete(seq)
    for (const ahead of gaps?.keys() ?? []) if (ahead < seq) return this._refuse(seq, lane)
    const timestamp = isMixed(run.run) ? message.timestamp : run.timestamp + BigInt(seq - run.firstSeq)
    const successors = run.deliveries > 1 && lane !== null ? [...(this._lanes.get(lane) ?? [])] : []
    const job = new Job(this._owner, message, seq, timestamp, run.deliveries, lane, transit)
    job.log = this._log
    if (previous && previous < seq) job.previousSeq = previous
    job._failures = run.failures[index] ?? 0
    job._maxDeliver = this._maxDeliver
    this._addReady(job)
    for (const successor of successors) if (successor.seq > seq) this._addReady(successor)
  }

  /** Appends `job`, or moves it to the end. */
  private _addReady(job: Job): void {
    this._removeReady(job)
    this._ready.set(job.seq, job)
    this._lanes.set(job.lane, (this._lanes.get(job.lane) ?? new Set<Job>()).add(job))
  }
  _removeReady(job?: Job): void {
    if (!job || !this._ready.delete(job.seq)) return
    const jobs = this._lanes.get(job.lane)!
    if (jobs.delete(job) && !jobs.size) this._lanes.delete(job.lane)
  }

  private _refuse(seq: number, lane: number | null): void {
    this._outcomes._ended.push([AckKind.release, seq, null, ""])
    if (lane !== null) this._addGap(seq, lane)
  }
  private _addGap(seq: number, lane: number): void {
    this._gaps.set(lane, (this._gaps.get(lane) ?? new Map()).set(seq, UNSENT))
  }
  /** Replaces each gap's time with `change(time)`. Null removes the gap. */
  _updateGaps(change: (heardAt: number) => number | null): void {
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

  /** Yields the jobs that could start now and that `_fits` accepts, in order. */
  *_free(): Generator<Job> {
    const skippedLanes = new Set<number | null>()
    for (const job of this._ready.values()) {
      const isBlocked = job.lane === null ? this._begun.get(job.seq)?._inTransaction : this._busy.has(job.lane)
      if (isBlocked || skippedLanes.has(job.lane)) continue
      if (!this._fits || this._fits(job)) yield job
      else if (job.lane !== null) skippedLanes.add(job.lane)
    }
  }

  /** Releases the messages after `seq` in its lane, which must wait for its redelivery. */
  _releaseSuccessors({ seq, lane }: { seq: number; lane: number | null }): void {
    if (lane === null) return
    this._addGap(seq, lane)
    this._release([...(this._lanes.get(lane) ?? [])])
  }

  _release(jobs: Job[]): void {
    for (const job of jobs.sort((job, other) => job.seq - other.seq)) {
      this._removeReady(job)
      this._refuse(job.seq, job.lane)
    }
  }

  /** Releases those of `seqs` that are prefetched, each with the rest of its lane. */
  _releaseNamed(seqs: Ranges): void {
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

  /**
   * Releases up to `messages` of the newest jobs. A lane is released whole or not at all, and those that are `busy`
   * stay.
   */
  _releaseNewest(messages: number, busy: Set<number | null>): void {
    if (messages <= 0) return
    const lanes = Array.from(this._lanes.values(), (jobs) => [...jobs])
    for (const jobs of lanes.sort((lane, other) => other[0].seq - lane[0].seq))
      if (jobs[0].lane !== null && !busy.has(jobs[0].lane) && jobs.length <= messages) {
        this._releaseSuccessors(jobs[0])
        messages -= jobs.length
      }
    if (messages) this._release([...(this._lanes.get(null) ?? [])].slice(-messages))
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
    let count = this._ready.size
    for (const lane of this._blockedLanes()) count -= this._lanes.get(lane)!.size
    return count
  }

  private _blockedLanes(): (number | null)[] {
    return [...this._busy].filter((lane) => lane !== null && this._lanes.has(lane))
  }

  /**
   * Releases the jobs whose topics match none of `filters`, and returns their number. A redriven dead letter needs no
   * filter.
   */
  _releaseOtherTopics(filters: string[]): number {
    const jobs = [...this._ready.values()].filter((job) => job.originalSeq === job.seq)
    const others = jobs.filter((job) => uncovered([job.topic], filters).length)
    this._releaseNamed(others.map(({ seq }) => [seq, seq + 1]))
    return others.length
  }
}
