/**
 * A consumer-group worker: receives messages from the leader and reports their outcomes.
 *
 * `InflightJobs` and `Demand` hold the logic that needs no I/O. After a leader change the worker reconnects, reclaims
 * its jobs and resends unconfirmed acks.
 */
import { type Transaction, collect } from "../atomic_write.js"
import { type Draft, badBatch, checkFilter, encodeBatch, encodeRuns } from "../batch.js"
import { BatchSizes, SPLIT_AFTER } from "./batch_sizes.js"
import { type Frame, crc32c, pack, lastOf } from "../codec.js"
import { type Undecided, newAttempt, outcomeOf } from "./commit_inquiry.js"
import { type Attempt, type Condition, writeIf } from "../conditions.js"
import { type StartOption, parseStart } from "./cursor.js"
import { Demand } from "./demand.js"
import { type LanyingError, afterLostReply, badRequest, checkOptions, isRefusal, unavailable } from "../errors.js"
import { encodeAcks, flatRanges, packRanges, readDeliver, readRanges } from "./decoding.js"
import { InflightJobs } from "./inflight.js"
import { HELD_MAX } from "./prefetched.js"
import { GroupSearch } from "./group_search.js"
import { AckKind, Job } from "./job.js"
import type { JointPart } from "../producer/joint.js"
import { FRAME_BYTES } from "../network/link.js"
import type { Logs } from "../logs.js"
import { Kind, type NodeConnection, checked } from "../network/connection.js"
import { inMicrotask, afterIo, hostAndProcess, randomBytes, realNow as now, IS_MINI } from "../platform/platform.js"
import { type Ack, acksOf } from "../producer/publisher.js"
import { type Backoff, nextTurn, sleep } from "../network/backoff.js"
import { type Servers, isPermanent } from "../network/discovery.js"
import { uncovered } from "../routes.js"
import { hold } from "../network/socket_limit.js"
import { TransactionQueue } from "./transaction_queue.js"

const CREDIT_BYTES = 8 << 20
/** The credit in bytes on a slow link. No job starts while the leader's confirmation waits behind deliveries. */
const SLOW_CREDIT_BYTES = 2 * FRAME_BYTES
const REFUSALS_MAX = 3
const LEAVE_S = 2
const TICK_S = 0.3
const HEARTBEAT_S = 0.6

/** The options of a group that `setGroup` can change, besides its filter. */
export interface GroupOptions {
  /** Seconds without an ack or an extension after which a delivery fails. */
  ackTimeout?: number
  /** Failures after which a message becomes a dead letter; 0 for no limit. */
  maxDeliver?: number
  /** The seconds before the first retry, the second and so on. The last value repeats; `[]` is the default backoff. */
  backoff?: number | number[]
  /** Whether retention keeps the group's unfinished jobs and dead letters. A backend's new group has it. */
  hold?: boolean
}

/** @internal */
export const groupOptions = (filter: string | string[] | undefined, given: GroupOptions) => ({
  filters: filter && [filter].flat().map(checkFilter),
  ack_timeout_s: given.ackTimeout,
  max_deliver: given.maxDeliver,
  hold: given.hold,
  backoff_ms:
    given.backoff === undefined ? undefined : [given.backoff].flat().map((seconds) => Math.round(1000 * seconds)),
})

export interface WorkOptions extends GroupOptions {
  /** `shared`, `key_shared` to preserve order per key, or `exclusive` to preserve total order. */
  mode?: "shared" | "key_shared" | "exclusive"
  /** Where a new group begins. */
  start?: StartOption
  /** The most messages that this worker holds at a time, including prefetched ones. */
  credit?: number
  /** Whether a group that this worker creates holds back retention. The default is true for a backend. */
  hold?: boolean
  /** Seconds without a leader after which the worker fails. In a browser the default is no limit. */
  timeout?: number
}

/** A worker's stream of jobs. Use `for await`; leaving the loop waits until all outcomes are confirmed. */
export class Jobs implements AsyncIterableIterator<Job> {
  private readonly _inflight = new InflightJobs(this)
  private readonly _demand: Demand
  private readonly _batchSizes = new BatchSizes()
  private readonly _filters: string[]
  /** The group's filters that this worker did not ask for, as it has last warned of them. */
  private _unaskedFilters = ""
  /** The calls of `next` that wait for a job. */
  private _freeSlots = 0
  /** Those of them that have not been woken, each as the function that wakes it. */
  private readonly _sleepingSlots: (() => void)[] = []
  private _isDemandQueued = false
  private _demandDueAt = Infinity
  private _demandTimer: ReturnType<typeof setTimeout> | undefined
  /** The `begin` frames that may not have reached the socket yet. */
  private _unwrittenBegins = 0
  private _member: string | undefined
  private readonly _header: object
  private readonly _timeout: number
  private readonly _backoff: Backoff
  private readonly _search: GroupSearch
  /** The log in which it has joined the group. */
  private _servers: Servers | undefined
  private readonly _timer: ReturnType<typeof setInterval>
  private _waiting: (() => void)[] = []
  /** The era and the number of the group that it has joined. With these, reconnecting never creates the group. */
  private _joined = {}
  private _attempts = 0
  /** The last attempt of each id that no transaction is using. Ids are used again, because the log has a row for each. */
  private readonly _freeAttempts: Attempt[] = []
  /** When the next heartbeat is due. Infinite if the leader wants none. */
  private _pingAt = Infinity
  private _conn: NodeConnection | null = null
  /** Closes the newest connection if it is no longer wanted, even before the leader has let the worker in. */
  private _closeIfUnwanted = () => {}
  private _request!: number
  /** The queue that joins transactions. It exists if the newest connection is fit for that. */
  private _transactions: TransactionQueue | undefined
  private _deadlineTimer: ReturnType<typeof setTimeout> | undefined
  private _failure: unknown = null
  /**
   * Whether the program got an error and has not asked again. It has then probably dropped this worker, which must take
   * no job.
   */
  private _isForgotten = false
  private _isStopped = false
  private _leaves = false
  private _ended = false

  /** @internal */
  constructor(
    private readonly _logs: Logs,
    private readonly _group: string,
    filter: string | string[] | undefined,
    { mode, start = "first", credit = 1024, timeout, ...others }: WorkOptions,
    usualTimeout: number,
    only?: string,
  ) {
    if (!(credit >= 1 && credit <= HELD_MAX)) throw badRequest(`credit must be 1 to ${HELD_MAX}, not ${credit}`)
    const options = { mode, ...groupOptions(filter, others) }
    const credits = { credit_messages: credit, heartbeat_ms: 1000 * HEARTBEAT_S, wants: true, mixed: true }
    this._demand = new Demand(credit)
    this._header = { group: _group, options, start: parseStart(start)[0], ...credits, ...hostAndProcess() }
    pack(this._header) // so that a number that can't be sent is refused here
    this._timeout = timeout ?? (_logs.main.isWeb ? Infinity : usualTimeout)
    this._backoff = _logs.main.backoff(true)
    this._filters = options.filters || []
    this._search = new GroupSearch(_logs, _group, this._filters, only)
    _logs.main.enter(this)
    this._timer = setInterval(() => {
      this._closeIfUnwanted()
      this._notifyProgress()
    }, 1000 * TICK_S)
    void this._keepConnected()
  }

  [Symbol.asyncIterator](): this {
    return this
  }
  async next(): Promise<IteratorResult<Job, undefined>> {
    this._isForgotten = false
    if (this._ended) await nextTurn()
    for (;;) {
      if (this._isStopped) return { done: true, value: undefined }
      const job = this._failure || this._leaves ? null : this._inflight.nextJob(now())
      this._sendDue()
      if (job) {
        this._demand.jobStarted(now())
        return { done: false, value: job }
      }
      if (this._leaves && !this._failure) return { done: true, value: undefined }
      this._freeSlots++
      this._demand.slotFreed(this._freeSlots, now())
      try {
        await this._waitProgress(this._sleepingSlots)
      } finally {
        this._freeSlots--
      }
    }
  }
  /**
   * Waits for the next job, and returns it with those that can start at once: at most `limit`, and one of a key.
   *
   * A job that has failed comes alone at its last attempt. From `splitAfter` failures on, which is 5 by default, its
   * batches shrink, and they grow again with each success. Neither applies if `splitAfter` is null, or to a job that
   * this worker has failed with a `delay`, or in a batch of which another job succeeded.
   */
  async nextBatch(limit = 100, options: { splitAfter?: number | null } = {}): Promise<Job[]> {
    const { splitAfter = SPLIT_AFTER } = checkOptions(options, "splitAfter")
    if (typeof limit !== "number") throw badRequest("the limit is a number, and precedes the options")
    if (splitAfter !== null && !(Number.isInteger(splitAfter) && splitAfter >= 1))
      throw badRequest(`splitAfter must be a number of failures from 1 on, or null, not ${splitAfter}`)
    this._demand._prefetchesAll = true // or its batches would not be full
    const first = (await this.next()).value
    if (!first) return []
    const batch = [first]
    this._batchSizes._beginBatch()
    const size = this._batchSizes._sizeFor(first, limit, splitAfter)
    const fits = (job: Job) => this._batchSizes._sizeFor(job, limit, splitAfter) === size
    while (batch.length < size) {
      const job = this._inflight.nextJob(now(), fits)
      this._sendDue()
      if (job) batch.push(job)
      else if (this._inflight._reports._isReporting) await new Promise<void>((resolve) => this._waiting.push(resolve))
      else break
    }
    this._batchSizes._noteBatch(batch, splitAfter)
    for (const job of batch) if (job.lost) job.release() // its redelivery may be in the batch too
    return batch.filter((job) => !job.ended)
  }
  async return(): Promise<IteratorResult<Job, undefined>> {
    // `break` and an exception look alike here. The leader counts an unfinished job as failed only if that repeats.
    await this._leave((job) => job.guarded)
    return { done: true, value: undefined }
  }

  /** Calls `handle` for each job, up to `concurrency` at a time. See `Job.run`. */
  async run(handle: (job: Job) => unknown, options: { concurrency?: number | undefined } = {}): Promise<void> {
    const { concurrency = 1 } = checkOptions(options, "concurrency")
    let ends = false
    const work = async () => {
      try {
        for (let next; !ends && !(next = await this.next()).done;) await next.value.run(handle)
      } finally {
        ends = true // the other loops end after their current job
      }
    }
    await Promise.all(Array.from({ length: concurrency }, work))
  }

  /**
   * Acknowledges one job, or up to 1,024, and publishes their results atomically, so that they appear exactly once.
   *
   * Inside `run` it throws `lost` if this worker no longer held them all, and `outcome_unknown` if a reply was lost and
   * the leader can't tell whether it was committed. Neither counts as a failure. Elsewhere the result is then null.
   *
   * If a condition does not hold, it throws `Conflict`, and the jobs stay open: read again and try another transaction,
   * or end them. Any other error fails the jobs. Inside `run` it is thrown, and otherwise the result is null.
   */
  async transaction(job: Job | Job[], make: (result: Transaction) => unknown): Promise<Ack[] | null> {
    checkOptions(arguments[2])
    const jobs = [job].flat()
    const wereGuarded = jobs.map((given) => given.guarded)
    let stored: Ack[] | null = null
    let refusal: LanyingError | undefined
    let uncommitted: LanyingError | undefined
    const isGuarded = jobs.some((given) => given._guards)
    if (!jobs.length || jobs.length > 1024 || new Set(jobs).size < jobs.length)
      throw badRequest("a transaction takes 1 to 1024 different jobs")
    if (jobs.some((given) => given.ended)) throw badRequest("the job is already settled: a transaction acknowledges it")
    for (const given of jobs) given.guarded = given._inTransaction = true
    const commit = async () => {
      const [drafts, conditions] = await collect(make)
      // If the program has ended a job itself, it knows that nothing is committed.
      if ((drafts.length || conditions.length) && jobs.every((given) => !given.ended || given._isAbandoned)) {
        const storing = this._transactIf(jobs, drafts, conditions).then((outcome) => {
          if (Array.isArray(outcome)) return outcome
          uncommitted = outcome
          return null
        })
        stored = await this._logs._noteWrite(drafts, storing).catch((error) => {
          if (isRefusal(error)) refusal = error // unlike a conflict of some other call in `make`
          if (!isGuarded || error?.code !== "unavailable") throw error
          uncommitted = error
          for (const given of jobs) given.release() // an outage is no failure of the job
          return null
        })
        if (stored || !jobs[1]) for (const given of jobs) this._inflight.settledByTransaction(given, !stored)
        if (stored) for (const job of jobs) this._batchSizes._noteSuccess(job)
      }
      for (const given of jobs) {
        if (drafts.length) given.release() // unless it has ended, its results were not published
        given._inTransaction = false
      }
    }
    for (const given of jobs) given._guards++
    const committed = commit()
    await committed.catch(() => {})
    for (const given of jobs) given._guards--
    if (refusal) {
      for (const [index, given] of jobs.entries()) {
        given._inTransaction = false
        given.guarded = wereGuarded[index]
      }
      throw refusal
    }
    await Promise.all(jobs.map((given) => given.run(() => committed)))
    if (!uncommitted || !isGuarded) return stored
    if (uncommitted.outcome === "unknown") console.error("lanyinglog: a transaction may be committed:", uncommitted)
    throw uncommitted // the rest of the handler would count on the results
  }

  /** Commits `drafts` with the acks of `jobs`. If this worker has lost one of them, it resolves to the error. */
  private async _transactIf(jobs: Job[], drafts: Draft[], conditions: Condition[]): Promise<Ack[] | LanyingError> {
    const attempt = newAttempt(this._freeAttempts)
    const undecided: Undecided[] = []
    const write = (encoded?: Uint8Array) => {
      const batch = encodeBatch(...attempt, encodeRuns(drafts), encoded)
      if (batch.length > 1 << 20) throw badBatch("a transaction exceeds 1 MiB") // no node would answer it
      return this._transact(jobs, batch, { drafts, conditions: encoded, bytes: batch.length }, attempt, undecided)
    }
    const servers = this._servers!
    try {
      const stored = await (conditions.length ? writeIf(conditions, drafts, servers.seen, write, attempt) : write())
      if (stored) return stored
      const asked = { group: this._group, seq: Math.max(...jobs.map((job) => job.seq)), count: drafts.length }
      const outcome = await outcomeOf(undecided, asked, servers, this._timeout)
      if (Array.isArray(outcome)) servers.seen.note(servers.seen.lineage, lastOf(outcome)!.seq)
      return outcome
    } finally {
      if (!undecided.length) this._freeAttempts.push(attempt) // otherwise a copy of it may still be under way
    }
  }

  /**
   * Commits `batch` with the acks of `jobs`, or returns null if one is lost. It retries until then, which is safe
   * because it commits at most once. The attempts that get no definite reply are added to `undecided`.
   */
  private async _transact(
    jobs: Job[],
    batch: Uint8Array,
    part: JointPart,
    attempt: Attempt,
    undecided: Undecided[],
  ): Promise<Ack[] | null> {
    const seqs = jobs.map((job) => job.seq)
    const fail = (error: unknown) => {
      throw undecided.length && isPermanent(error) ? afterLostReply(error) : error
    }
    for (let refusals = 0; !jobs.some((job) => job.lost); await this._waitProgress().catch(fail))
      if (this._conn && !this._conn._isSilent)
        try {
          const conn = this._conn
          let acks
          if (!IS_MINI && this._transactions) acks = await this._transactions._commit(jobs, batch, part, undecided)
          else acks = acksOf(await conn.ask(Kind.transact, { work: this._request, seqs }, [batch]), this._servers!.log)
          this._servers!.seen.note(conn.lineage, lastOf(acks)?.seq ?? 0)
          return acks
        } catch (error) {
          if ((error as LanyingError).code === "lost") return null
          if (isRefusal(error)) throw error
          // A network may damage a batch on its way.
          if (isPermanent(error) && (error.code !== "bad_batch" || ++refusals > REFUSALS_MAX)) fail(error)
          if ((error as LanyingError).outcome === "unknown") undecided.push([attempt, 0])
        }
    return null
  }

  /** Waits until the leader has confirmed the outcomes of all jobs ended so far. */
  async flush(): Promise<void> {
    const { outcomes } = this._inflight
    while (!this._inflight._outcomes._hasConfirmed(outcomes)) await this._waitProgress()
  }

  /**
   * Ends the iteration, and `run` once its handlers have returned. Jobs that have not started go to other workers.
   * Running jobs go on: call `leave` after them.
   */
  stop(): void {
    this._isStopped = this._demand._isStopping = true
    this._notifyProgress()
  }

  /** Flushes, releases all other jobs, even running ones, and leaves the group. Those do not count as failed. */
  leave(): Promise<void> {
    return this._leave(() => true)
  }

  private async _leave(isReleased: (job: Job) => boolean): Promise<void> {
    let timer
    this._demand._isStopping = true
    this._sendDue()
    try {
      if (!this._ended) await this.flush()
      for (const job of this._inflight.begun.filter(isReleased)) {
        this._inflight.end(job, AckKind.release)
        job.lost = job._isAbandoned = true
      }
      this._leaves = true
      this._sendDue()
      timer = setTimeout(() => this.close(), 1000 * LEAVE_S)
      while (!this._ended) await this._waitProgress()
    } finally {
      clearTimeout(timer)
      this.close()
    }
  }

  /** Ends the worker at once. Its messages are redelivered after a timeout. */
  close(): void {
    this._leaves = this._ended = true
    this._inflight.lose([[0, Infinity]])
    clearInterval(this._timer)
    clearTimeout(this._demandTimer)
    this._logs.main.resources.delete(this)
    this._closeIfUnwanted()
    this._notifyProgress()
  }

  /** @internal */
  end(job: Job, kind: number, reason?: string, delayMs?: number | null): void {
    if (job.ended) return
    if (kind === AckKind.ack) this._batchSizes._noteSuccess(job)
    if (kind === AckKind.fail) this._batchSizes._noteFailure(job, delayMs !== null)
    this._inflight.end(job, kind, reason, delayMs)
    this._sendDue()
  }

  /** Sends what is due, and wakes the waiting callers. Those that wait for a job wake only if none will come. */
  private _notifyProgress(): void {
    this._sendDue()
    for (const resume of this._waiting.splice(0)) resume()
    if (this._failure || this._leaves || this._isStopped) for (const resume of this._sleepingSlots.splice(0)) resume()
  }

  /** Wakes one caller of `next` if a job may start. Returns whether one is awake, which calls `_sendDue` again. */
  private _wakeSlot(): boolean {
    if (!this._freeSlots) return false
    if (this._sleepingSlots.length < this._freeSlots) return true // one is about to look for a job
    if (!this._inflight._nextStartable(now())) return false
    this._sleepingSlots.shift()!()
    return true
  }

  private async _waitProgress(waiting = this._waiting): Promise<void> {
    if (this._ended && !this._failure) throw unavailable("the worker is closed")
    if (!this._failure) await new Promise<void>((resolve) => waiting.push(resolve))
    if (!this._failure) return
    inMicrotask(() => (this._failure = null)) // all waiters see it once, and may retry
    this._isForgotten = true
    throw this._failure
  }

  private async _keepConnected(): Promise<void> {
    let deadline = 0 // it does not apply as long as a leader lets the worker in
    while (!this._ended) {
      deadline ||= now() + this._timeout
      const isIdle = () => this._isForgotten && !this._waiting.length && !this._freeSlots && this._inflight.isIdle
      const wanted = () => !this._ended && !isIdle() && (!!this._conn || now() < deadline)
      let opening = this._servers?.open(true, wanted) ?? this._search.open(wanted)
      if (IS_MINI)
        opening = opening.then((conn) => {
          try {
            if (conn) hold(conn)
          } catch (error) {
            conn!.close()
            throw error
          }
          return conn
        })
      const conn = await opening.catch((error) => {
        this._failure = error
        this.close()
      })
      const servers = this._servers ?? this._search.servers
      if (conn) {
        this._closeIfUnwanted = () => {
          if (this._ended) conn.close()
          else if (!wanted()) conn.close("timed out", "timeout")
        }
        this._closeIfUnwanted()
        conn._expectMessages(this._timeout, false)
        const askedAt = now()
        const claims = packRanges(this._inflight.claims())
        const onFrame = (frame: Frame) => this._onFrame(conn, frame, askedAt)
        conn._expectsLarge = !conn.link._wantsSmallFrames
        const credit = { credit_bytes: conn._expectsLarge ? CREDIT_BYTES : SLOW_CREDIT_BYTES }
        const member = (this._member ??= randomBytes(16).join("-"))
        const header = {
          log: servers.log,
          member,
          ...this._header,
          ...credit,
          ...this._joined,
          ...this._inflight.weakClaims(),
          attempt: ++this._attempts,
        }
        this._request = conn.request(Kind.work, header, onFrame, [claims])
        await conn.ended
        if (this._conn) deadline = now() - conn._silentS + this._timeout
        this._conn = null
        if (!this._ended) await this._backoff.wait()
      } else {
        deadline = 0
        if (!this._ended && isIdle()) await sleep(TICK_S)
        else if (!this._ended) {
          this._failure = servers.unavailable(this._timeout)
          this._notifyProgress()
        }
      }
    }
  }

  private _onFrame(conn: NodeConnection, frame: Frame, askedAt: number): void {
    const { kind, header, body } = frame
    const time = now()
    try {
      const { number, clock, messages } = checked(frame).header as Record<string, number>
      if (kind === Kind.working) {
        const lost = readRanges(body)
        this._inflight.joined(header, lost, askedAt, time)
        this._demand.joined(time)
        this._servers ??= this._search.servers
        this._inflight._prefetched._log = this._servers.log
        this._joined = { era: header.era, number }
        this._pingAt = header.reports ? time + HEARTBEAT_S : Infinity
        this._conn = conn
        this._transactions = undefined
        if (!IS_MINI && conn.welcome.joint && conn._expectsLarge)
          this._transactions = new TransactionQueue(conn, this._request, this._servers.log, this._freeAttempts)
        this._failure = null // an outage that no caller noticed is over
        this._backoff.reset()
        this._warnOfUnaskedTopics(header.options as { filters?: string[] })
      } else if (kind === Kind.deliver) {
        const runs = readDeliver(frame)
        const { servers } = this._search
        for (const run of runs) {
          this._demand.delivered(run.seqs.length, time)
          servers.seen.note(conn.lineage, lastOf(run.seqs) ?? 0)
        }
        if (servers.route) this._logs.main.seen._hasForeignJob = true
        if (header.max_deliver != null) this._inflight._prefetched._maxDeliver = header.max_deliver as number
        this._inflight.delivered(clock, runs, time, header.previous as number | undefined)
      } else if (kind === Kind.settled) this._inflight.settled(number, clock, readRanges(body), time)
      else if (kind === Kind.reclaim) {
        const released = this._inflight.reclaimed(messages, readRanges(body), this._freeSlots, !!header.everything)
        if (released) this._demand.gaveBack(released)
        this._sendWant()
      } else if (kind === Kind.unsubscribed) this.close()
      // Only a join sets the credit.
      if (conn._expectsLarge === conn.link._wantsSmallFrames && !this._leaves)
        conn.close("the link has changed its speed")
    } catch (error) {
      if (isPermanent(error) && (this._servers || !this._search.goesOn(error))) {
        this._failure = error
        this.close()
      }
      conn._fail(error)
    }
    this._afterReply(conn)
  }

  private _warnOfUnaskedTopics({ filters = [] }: { filters?: string[] }): void {
    if (!this._filters.length) return
    const unasked = uncovered(filters, this._filters).join(", ")
    const warning = "lanyinglog: the group %s was changed, so this worker also gets %s, which it did not ask for"
    if (unasked && unasked !== this._unaskedFilters) console.warn(warning, this._group, unasked)
    this._unaskedFilters = unasked
  }

  private _afterReply(conn: NodeConnection): void {
    this._notifyProgress()
    // A browser delays a hidden page's timer by up to a minute, unless an I/O event has set it. A timer may also fire
    // slightly early.
    clearTimeout(this._deadlineTimer)
    const dueAt = Math.min(this._inflight._extendAt, this._pingAt)
    if (conn._isOpen) this._deadlineTimer = setTimeout(() => this._notifyProgress(), 1000 * (dueAt - now()) + 9)
  }

  /**
   * Sends the reports that are due, and then the demand. That follows in a microtask, so that all callers of `next`
   * that can start a job have done so.
   */
  private _sendDue(): void {
    this._sendReports()
    if (this._isDemandQueued) return
    this._isDemandQueued = true
    inMicrotask(() => this._sendDemand())
  }

  /**
   * Sends a `want` frame if the demand has changed. It goes before the jobs that it releases, or the leader would
   * answer with the same messages.
   */
  private _sendWant(): void {
    if (!this._conn?._isOpen || this._leaves) return
    const want = this._demand.update(this._inflight, this._freeSlots, now())
    if (want) this._conn.send(Kind.want, this._request, want)
  }

  private _sendDemand(): void {
    this._isDemandQueued = false
    if (!this._conn?._isOpen || this._leaves) return
    if (!this._demand._isStopping && this._wakeSlot()) return
    this._sendWant()
    this._sendReports()
    if (this._demand.dueAt >= this._demandDueAt) return
    const onDue = () => {
      this._demandDueAt = Infinity
      this._sendDue()
    }
    clearTimeout(this._demandTimer)
    this._demandDueAt = this._demand.dueAt
    this._demandTimer = setTimeout(onDue, 1000 * (this._demandDueAt - now()) + 1)
  }

  private _sendBegin(conn: NodeConnection, isLast: boolean): void {
    const begin = this._inflight.takeBegin(now(), isLast)
    if (!begin) return
    conn.send(Kind.begin, this._request, {}, [pack(begin.map(flatRanges))])
    this._unwrittenBegins++
    // Node.js may write it only at the end of this turn of the loop, and the handler may block or end the process.
    afterIo(() => {
      this._unwrittenBegins--
      if (!this._unwrittenBegins) this._inflight.reported()
      this._notifyProgress()
    })
  }

  /** Sends outcomes, announcements and heartbeats that are due. */
  private _sendReports(): void {
    const conn = this._conn
    if (!conn?._isOpen) return
    if (this._inflight._reports._mustReportFirst) this._sendBegin(conn, false)
    for (const { number, reason, trace, acks } of this._inflight.takeSettles(now())) {
      const body = encodeAcks(acks)
      conn.send(Kind.settle, this._request, { number, reason, trace, crc: crc32c(body) }, [body])
    }
    const leaves = this._leaves && this._inflight._outcomes._mayLeave
    this._sendBegin(conn, leaves)
    if (leaves) conn.send(Kind.unsubscribe, this._request, {})
    else if (now() >= this._pingAt) {
      this._pingAt = now() + HEARTBEAT_S
      const request = conn.request(Kind.ping, {}, () => {
        conn.forget(request)
        this._afterReply(conn)
      })
    }
  }
}
