/**
 * How many messages a worker asks the leader for. No I/O.
 *
 * A port of `client/consumer/demand.py`, which explains the rules; `tests/web` checks that both behave alike. A call of
 * `next` that waits is a free slot, and the window is the number of jobs that were started in the last period.
 */
import type { InflightJobs } from "./inflight.js"

const PERIOD_S = 0.05
const PERIOD_ROUND_TRIPS = 10
const QUICK_RATE = 16
const STARTS_PER_RETURN = 3
const FIRST_ALLOWANCE = 16
const LATE_S = 0.02

/** The fields of a `want` frame. */
type Want = { at_once: number; in_all: number | null; window?: number; slots?: number }
const NOTHING: Want = { at_once: 0, in_all: 0 }

export class Demand {
  /** Whether the worker always asks for its whole credit. Set it for a program that takes batches. */
  _prefetchesAll = false
  _isStopping = false
  /** When `update` has to be called again, even if nothing happens. */
  dueAt = Infinity
  private _hasAsked = false // whether the program has asked for a job yet
  private _window = 0
  private _periodS = PERIOD_S
  private _periodBeganAt = -Infinity
  private _started = 0 // jobs, in this period
  private _lastStartAt = 0
  private _waitingSince = 0 // when a call first waited after that start
  private _slotsMax = 0 // the most that were free at once in this period
  private _received = 0 // messages, on this connection
  private _sent = NOTHING
  private _hasSent = false // whether this connection has carried a `want`
  private _lateAt = Infinity // from then on, a program that has not asked for a job is late
  private _earned = 0 // the allowance, in starts
  private _hasGivenBack = false

  constructor(private readonly _credit: number) {}

  joined(now: number): void {
    this._lateAt = Math.min(this._lateAt, now + LATE_S)
    this._received = 0
    this._sent = NOTHING
    this._hasSent = false
    this.dueAt = Infinity
    this._beginPeriod(now, this._slotsMax)
  }

  delivered(messages: number, now: number): void {
    this._received += messages
    // A time without jobs tells no rate.
    if (this.dueAt === Infinity && now >= this._periodBeganAt + this._periodS) this._beginPeriod(now, this._slotsMax)
  }

  jobStarted(now: number): void {
    this._noteAsking(now)
    this._started++
    this._earned++
    this._lastStartAt = now
    this._waitingSince = Infinity
  }

  slotFreed(freeSlots: number, now: number): void {
    this._noteAsking(now)
    this._slotsMax = Math.max(this._slotsMax, freeSlots)
    this._waitingSince = Math.min(this._waitingSince, now)
  }

  gaveBack(messages: number): void {
    const saved = Math.min(this._allowance, 2 * this._credit)
    this._earned = STARTS_PER_RETURN * Math.max(0, saved - messages)
    this._hasGivenBack = true
  }

  private get _allowance(): number {
    const allowance = Math.floor(this._earned / STARTS_PER_RETURN)
    if (this._hasGivenBack) return allowance
    if (this._earned < FIRST_ALLOWANCE) return allowance + FIRST_ALLOWANCE
    return allowance + Math.floor((FIRST_ALLOWANCE * this._periodS) / PERIOD_S)
  }

  private _noteAsking(now: number): void {
    if (!this._hasAsked) this._beginPeriod(now, 0)
    this._hasAsked = true
  }

  /** Returns the frame to send before the next `settle`, if any. A stopping worker gives back its `jobs`. */
  update(jobs: InflightJobs, freeSlots: number, now: number): Want | null {
    this.dueAt = Infinity
    let want = NOTHING
    if (this._isStopping) jobs._releaseAllPrefetched()
    else want = this._want(jobs, freeSlots, now)
    // The leader begins with no demand, but it must learn that a worker has stopped, to replace it by a standby.
    const isFirstStop = this._isStopping && jobs._isExclusive && !this._hasSent
    if (want === this._sent && !isFirstStop) return null
    this._hasSent = true
    this._sent = want
    return want
  }

  /**
   * Computes the frame that says what the worker wants now. Returns the last frame if that will do, because one for
   * each job would slow down a worker with a large window.
   */
  private _want(jobs: InflightJobs, freeSlots: number, now: number): Want {
    const window = this._prefetchMax(jobs, freeSlots, now)
    const { at_once: sentAtOnce, in_all: sentInAll, window: sentWindow } = this._sent
    let atOnce = this._received
    if (freeSlots) atOnce += Math.max(0, freeSlots - jobs._prefetched._countStartable())
    const knowsSlots = Math.max(sentAtOnce, this._received) === atOnce
    if (window >= this._credit) {
      if (knowsSlots && sentInAll === null) return this._sent
      return { at_once: atOnce, in_all: null }
    }
    const ahead = Math.max(0, jobs._prefetched._countOutsideBusyLanes() - freeSlots)
    const inAll = atOnce + Math.max(0, window - ahead)
    const isClose = sentInAll !== null && Math.abs(Math.max(sentInAll, this._received) - inAll) <= window / 4
    const knowsWindow = sentWindow !== undefined && window / 2 <= sentWindow && sentWindow <= 2 * window
    if (knowsSlots && knowsWindow && isClose) return this._sent
    return { at_once: atOnce, in_all: inAll, window, slots: jobs._running + freeSlots }
  }

  private _prefetchMax(jobs: InflightJobs, freeSlots: number, now: number): number {
    if (this._prefetchesAll || jobs._isExclusive) return this._credit
    if (this._hasAsked) return Math.min(this._currentWindow(jobs, freeSlots, now), this._allowance)
    if (now >= this._lateAt) return this._credit
    this.dueAt = this._lateAt
    return 0
  }

  /**
   * Returns how many jobs to prefetch at the recent rate, and ends the period if it is over. Within a period, the
   * window grows with each start.
   */
  private _currentWindow(jobs: InflightJobs, freeSlots: number, now: number): number {
    this._periodS = Math.max(PERIOD_S, PERIOD_ROUND_TRIPS * jobs._roundTripS)
    const onlyWaits = freeSlots > 0 && !jobs._running
    const isIdle = onlyWaits && !jobs._prefetchedCount
    // Filling free slots shows no rate.
    let started = Math.max(0, this._started - Math.min(this._slotsMax, jobs._running))
    if (now >= this._periodBeganAt + this._periodS) {
      let rate = Math.floor((started * this._periodS) / (now - this._periodBeganAt) + 0.5)
      if (rate >= QUICK_RATE * (jobs._running || 1)) rate = this._credit
      const wasQuick = this._waitingSince - this._lastStartAt < this._periodS / QUICK_RATE
      const couldStartMore = isIdle || (onlyWaits && wasQuick)
      if (!couldStartMore || rate > this._window) this._window = rate
      this._beginPeriod(now, freeSlots)
      started = 0
    }
    const window = Math.max(this._window, started)
    if (window && !isIdle) this.dueAt = this._periodBeganAt + this._periodS
    return window
  }

  private _beginPeriod(now: number, freeSlots: number): void {
    this._periodBeganAt = now
    this._started = 0
    this._slotsMax = freeSlots
  }
}
