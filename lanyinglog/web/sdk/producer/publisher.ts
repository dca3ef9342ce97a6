/**
 * The publish pipeline of one log, which preserves call order.
 *
 * Calls wait as segments in one queue. While a batch is in flight, segments linger briefly, so that they share the next
 * one. `Sequencer` numbers the batches, and decides what to resend after a leader change. A call with conditions is a
 * batch of its own, because a refusal concerns the whole batch. Only if many wait, they form a joint batch (`joint`).
 * A call with deletions is always a batch of its own: whether the log takes it depends on the messages that it names.
 *
 * When the routes change, segments move to the publisher of their new log. One that is in flight has to be refused first,
 * and until then that publisher starts no batch, so that no topic's messages overtake each other.
 */
import { type Draft, RUNS_MAX, badBatch, encodeBatch, encodeRuns } from "../batch.js"
import type { Frame } from "../codec.js"
import { CLOSED, LanyingError, isRefusal, notSent, outcomeUnknown } from "../errors.js"
import { type NodeConnection, checked, now } from "../network/connection.js"
import { inMicrotask, IS_MINI, randomBytes, realNow } from "../platform/platform.js"
import { type InflightBatch, type JointRules, Sequencer, type Result, type Stored, WINDOW } from "./sequencer.js"
import { type Backoff, nextTurn } from "../network/backoff.js"
import { type RouteKeeper, type Servers } from "../network/discovery.js"
import { failureOf } from "../network/failure.js"
import { IdleTimer } from "../network/idle_timer.js"
import { Joiner, encodeJoint } from "./joint.js"
import { FRAME_BYTES } from "../network/link.js"
import { type Routes, isDeletion } from "../routes.js"
import { PacedUploads, SLOW_WINDOW } from "./uploads.js"

/** The size of the send buffer. When it is full, a publish fails. */
const QUEUE_BYTES_MAX = 64 << 20
/** The largest batch over a WebSocket. On a browser's slow network, a full batch would exceed the silence timeout. */
const WEB_BATCH_BYTES = 256 << 10
const COALESCE_S = 0.01
const DRAIN_S = 0.1
const TICK_S = 0.25
/**
 * After how long idle a publisher takes a new producer id. The log forgets idle producers eventually, and could then
 * not deduplicate a batch whose reply is lost.
 */
const IDLE_S = 3600
/** The part of a frame before its batch, and the batch's head. */
const HEADS_BYTES = 100

export interface Ack {
  /** The log that stores the message, and in which `seq` counts. */
  log: string
  seq: number
  timestamp: bigint
  /** Whether an earlier attempt had already stored the message. It is stored only once. */
  duplicate: boolean
}

/**
 * One call and its deadline. A list has several segments. They expire together, even when one fails, so that the stored
 * messages have no hole.
 */
export interface Call {
  deadline?: number
}
interface Segment {
  /** Its place among all calls, which rises with each. */
  order: number
  drafts: Draft[]
  conditions?: Uint8Array
  /** Whether it shares no batch with other segments, not even a joint one. */
  _goesAlone: boolean
  bytes: number
  runs: number
  timeout: number
  call: Call
  settle(result: Ack[] | LanyingError): void
}
interface Batch {
  segments: Segment[]
}
/** What a publisher needs of `Logs`, to pass messages on when the routes change. */
interface Router extends RouteKeeper {
  readonly routes: Routes
  readonly _publishers: Map<string, Publisher>
  _publisherOf(log: string): Publisher
}

class SegmentJoiner extends Joiner implements JointRules<Batch> {
  /** How many of the first `segments` to join. A joint batch holds up later ones, so it must replace a full window. */
  _countJoinable(segments: Segment[]): number {
    if (segments.length < WINDOW || !segments[0].conditions) return 0
    const joinable = this._joinable(segments)
    if (joinable.filter((segment) => segment.conditions).length < WINDOW) return 0
    return joinable.length
  }

  _isJoint({ segments }: Batch): boolean {
    return segments.length > 1 && segments.some((segment) => segment.conditions)
  }

  _separate({ segments }: Batch, error: LanyingError): Batch[] {
    this._noteRefused(segments, error)
    const rest = [...segments]
    const batches = []
    while (rest.length) batches.push({ segments: rest.splice(0, this._countJoinable(rest) || 1) })
    return batches
  }

  _noteResult({ segments }: Batch, result: Result): void {
    if (isRefusal(result)) this._noteRefused(segments, result)
    else this._noteStored(segments.length)
  }
}

/** Whether `segment` stays out of an ordinary batch of several calls. */
const isUnmergeable = (segment: Segment) => !!segment.conditions || segment._goesAlone

let lastOrder = 0

export class Publisher {
  /** The other logs that segments in flight here belong to. */
  private _owed = new Set<string>()
  private _queue: Segment[] = []
  private _queuedBytes = 0
  /** The order of the last unmergeable call. Segments up to it do not linger, because no later one can join them. */
  private _closedThrough = 0
  private _conn: NodeConnection | null = null
  /** The client's newest token when `_conn` opened. */
  private _token: string | undefined
  private _limits!: { batch_bytes_max: number; messages_max: number; producer_window: number }
  private _uploads!: PacedUploads
  private _running = false
  /** Why the connection is being abandoned. */
  private _leaving: LanyingError | undefined
  private _closed = false
  private _sendScheduled = false
  private _later: ReturnType<typeof setTimeout> | undefined
  private _watch: ReturnType<typeof setInterval> | undefined
  private _busyUntil!: number
  private _since!: number
  private readonly _backoff: Backoff
  private readonly _idleTimer = new IdleTimer(() => this._conn?.close())
  private readonly _joiner = IS_MINI ? undefined : new SegmentJoiner()
  private readonly _sequencer = new Sequencer<Batch>(
    {
      // An app may have no random bytes before it has connected, so an id is filled in with its first batch.
      newId: () => new Uint8Array(16),
      encode: (id, number, { segments }) => {
        if (!id.some(Boolean)) id.set(randomBytes(16))
        const [{ drafts, runs, conditions }] = segments // only a single segment can exceed the limits
        let encoded
        if (!IS_MINI && this._joiner!._isJoint({ segments })) encoded = encodeJoint(id, number, segments)
        else encoded = encodeBatch(id, number, encodeRuns(segments.flatMap((segment) => segment.drafts)), conditions)
        const { batch_bytes_max, messages_max } = this._limits
        if (encoded.length > batch_bytes_max || drafts.length > messages_max || runs > RUNS_MAX)
          throw badBatch(
            `a batch has at most ${messages_max} messages, ${RUNS_MAX} changes of topic and ${batch_bytes_max} bytes`,
          )
        return encoded
      },
      count: ({ segments }) => segments.reduce((count, { drafts }) => count + drafts.length, 0),
      divide: ({ segments }) => (segments.length > 1 ? segments.map((segment) => ({ segments: [segment] })) : []),
    },
    this._joiner,
  )

  constructor(
    private readonly _logs: Router,
    private readonly _servers: Servers,
    private readonly _onRewind: (error: LanyingError) => void,
  ) {
    this._backoff = _servers.backoff(true)
  }

  /** Publishes `drafts` atomically, in call order. */
  async publish(drafts: Draft[], timeout: number, call: Call = {}, conditions?: Uint8Array): Promise<Ack[]> {
    if (this._servers._isClosed) throw await nextTurn().then(() => notSent(CLOSED))
    if (this._queuedBytes > QUEUE_BYTES_MAX)
      throw notSent(`${QUEUE_BYTES_MAX >> 20} MiB are queued: await some calls first`)
    return new Promise((resolve, reject) => {
      call.deadline ??= now() + timeout
      const bytes = drafts.reduce((size, draft) => size + draft.bytes, conditions?.length ?? 0)
      const runs = drafts.filter((draft, index) => draft.topic !== drafts[index - 1]?.topic).length
      const settle = (result: Ack[] | LanyingError) => {
        if (result instanceof LanyingError) {
          call.deadline = 0
          reject(result)
        } else resolve(result)
      }
      const _goesAlone = drafts.some(({ topic }) => isDeletion(topic))
      this._enqueue({ order: ++lastOrder, drafts, conditions, _goesAlone, bytes, runs, timeout, call, settle })
    })
  }

  private _enqueue(segment: Segment): void {
    if (!this._queue.length) {
      if (!this._isBusy && realNow() - this._since > IDLE_S) this._sequencer.startOver()
      this._since = realNow()
    }
    this._idleTimer._stop()
    this._queue.push(segment)
    this._queuedBytes += segment.bytes
    if (isUnmergeable(segment)) this._closedThrough = segment.order
    this._watch ??= setInterval(() => this._dropLate(), 1000 * TICK_S)
    if (this._running) this._scheduleSend()
    else void this._run()
  }

  /** Passes the segments of other logs on to their publishers, except those that some node may have. */
  reroute(): void {
    const { routes, _publishers: publishers } = this._logs
    const { log } = this._servers
    for (const segment of this._extract(({ drafts }) => drafts.some(({ topic }) => routes.logOf(topic) !== log)))
      try {
        this._logs._publisherOf(routes._logOfBatch(segment.drafts))._enqueue(segment)
      } catch (error) {
        segment.settle(error as LanyingError)
      }
    const inFlight = this._sequencer.numbered.flatMap(({ segments }) => segments.flatMap(({ drafts }) => drafts))
    this._owed = new Set(inFlight.map(({ topic }) => routes.logOf(topic)))
    this._owed.delete(log)
    for (const publisher of publishers.values()) {
      publisher._queue.sort((segment, other) => segment.order - other.order)
      publisher._scheduleSend()
    }
  }

  private get _awaitsOthers(): boolean {
    for (const publisher of this._logs._publishers.values()) if (publisher._owed.has(this._servers.log)) return true
    return false
  }

  /** Removes and returns the segments that are `picked`, and can't have been stored. */
  private _extract(picked: (segment: Segment) => boolean): Segment[] {
    const taken: Segment[] = []
    const stays = (segment: Segment) => !picked(segment) || !taken.push(segment)
    this._queue = this._queue.filter(stays)
    for (const segment of taken) this._queuedBytes -= segment.bytes
    this._sequencer.revise((batch) => {
      const segments = batch.segments.filter(stays)
      return segments.length ? { segments } : null
    })
    return taken
  }

  private get _isBusy(): boolean {
    return !this._closed && (this._queue.length > 0 || this._sequencer.unsettled > 0)
  }

  private async _run(): Promise<void> {
    this._running = true
    while (this._isBusy) {
      const conn = await this._servers.open(true, () => this._isBusy).catch((error) => this._failAll(error))
      if (!conn) continue
      await this._drive(conn)
      if (this._isBusy) await this._backoff.wait()
    }
    this._running = false
  }

  /** Uses one connection until it ends. The producer id outlasts it. */
  private async _drive(conn: NodeConnection): Promise<void> {
    let joined = true
    try {
      joined = this._sequencer.joins(conn.lineage)
    } catch (error) {
      inMicrotask(() => this._onRewind(error as LanyingError))
    }
    if (joined) {
      this._limits = conn.welcome as typeof this._limits
      this._uploads = new PacedUploads(conn, this._servers.log, () => this._scheduleSend())
      this._conn = conn
      this._token = this._servers.tokens.newest
      this._leaving = undefined
      this._busyUntil = 0
      conn._isNeeded = () => this._isBusy
      conn._onRecovery = () => this._scheduleSend()
      const isReplyDue = () => this._sequencer.awaitsReply || this._uploads._isSending
      if (IS_MINI) conn.isIdle = () => !isReplyDue() && (conn.isDraining || !this._isBusy)
      this._scheduleSend()
      await conn.ended
      this._conn = null
      this._sequencer.connectionLost()
      if (this._owed.size) this.reroute()
    }
    conn.close()
  }

  /** Sends in a microtask, so that calls made in the same tick share a batch. */
  private _scheduleSend(): void {
    if (this._sendScheduled) return
    this._sendScheduled = true
    inMicrotask(() => {
      this._sendScheduled = false
      this._fill()
    })
  }
  private _sendAfter(seconds: number): void {
    this._later ??= setTimeout(() => {
      this._later = undefined
      this._fill()
    }, 1000 * seconds)
  }

  private _fill(): void {
    const conn = this._conn
    if (conn?._isSilent) return
    if (IS_MINI && conn?.isDraining) return
    while (conn?._isOpen && !this._leaving && !this._uploads._isSending && !this._uploads.probes(this._queuedBytes)) {
      this._sequencer._windowMax = Math.min(
        conn.link._wantsSmallFrames ? SLOW_WINDOW : 16,
        this._limits.producer_window,
      )
      const pause = this._busyUntil - now()
      if (pause > 0) return this._sendAfter(pause)
      if (this._queue.length && this._sequencer.hasCapacity && !this._awaitsOthers) {
        const linger = this._since + COALESCE_S - realNow()
        const isFull = this._queuedBytes >= this._batchBytes || this._queue[0].order <= this._closedThrough
        if (linger <= 0 || !this._sequencer.awaitsReply || isFull) this._sequencer.push(this._take())
        else this._sendAfter(linger)
      }
      const flight = this._sequencer.nextSend()
      if (!flight) {
        if (!this._deliver()) return
        continue
      }
      this._uploads.send(flight.encoded, (frame) => this._conn === conn && this._onReply(conn, flight, frame))
    }
  }

  private get _batchBytes(): number {
    const { link, isWeb } = this._servers
    const bytesMax = link._wantsSmallFrames ? FRAME_BYTES : isWeb ? WEB_BATCH_BYTES : Infinity
    return Math.min(this._limits.batch_bytes_max, bytesMax) - HEADS_BYTES
  }

  /** Takes the next batch: as many segments as fit, and at least one. */
  private _take(): Batch {
    const bytesMax = this._batchBytes
    let [bytes, messages, runs, count] = [0, 0, 0, 0]
    for (const segment of this._queue) {
      bytes += segment.bytes
      messages += segment.drafts.length
      runs += segment.runs
      if (count && (bytes > bytesMax || messages > this._limits.messages_max || runs > RUNS_MAX)) break
      if (count && (isUnmergeable(segment) || isUnmergeable(this._queue[0]))) break
      count++
    }
    if (!IS_MINI && this._conn!.welcome.joint && this._sequencer._windowMax >= WINDOW)
      count = this._joiner!._countJoinable(this._queue) || count
    const segments = this._queue.splice(0, count)
    for (const segment of segments) this._queuedBytes -= segment.bytes
    this._since = realNow()
    return { segments }
  }

  private _onReply(conn: NodeConnection, flight: InflightBatch<Batch>, frame: Frame): void {
    try {
      const stored = storedOf(checked(frame))
      this._servers.seen.note(conn.lineage, stored.first_seq + stored.count - 1)
      this._backoff.reset()
      this._sequencer.acked(flight, stored)
      if (!IS_MINI && flight._reduction) this._dropLate() // the other parts wait again
    } catch (error) {
      if (!(error instanceof LanyingError)) throw error
      // If a subscription has needed a newer token meanwhile, this batch may need it too, and so another connection.
      const needsToken = this._servers._mayGainRight(error) && this._token !== this._servers.tokens.newest
      const advice = this._sequencer.failed(flight, needsToken ? new LanyingError("not_leader", error.message) : error)
      if (!IS_MINI && this._joiner!._isJoint(flight.batch)) this._dropLate() // its parts may wait again
      const isMisrouted = error.code === "wrong_log"
      if (isMisrouted) {
        this._servers._nodes._lastFailure = failureOf(conn.address, error)
        if (this._servers.route) void this._logs.refresh()
        else this._logs.learn(conn).catch(() => {}) // the next refusal tries again
      }
      if (advice === "pause" || isMisrouted) this._busyUntil = now() + 0.05
      else if (advice === "leave" && !this._leaving) {
        this._leaving = error // wait for outstanding replies, so that fewer outcomes are unknown
        setTimeout(() => conn._fail(error), 1000 * DRAIN_S)
      }
    }
    this._deliver()
    if (this._owed.size) this.reroute()
    if (this._leaving && !this._sequencer.awaitsReply) conn._fail(this._leaving)
    else this._scheduleSend()
  }

  /** Reports settled batches to their callers. Returns false if there are none. */
  private _deliver(): boolean {
    const settled = this._sequencer.takeSettled()
    for (const [batch, result] of settled) {
      if (!IS_MINI) this._joiner!._noteResult(batch, result)
      notifyCallers(batch, result, this._servers.log)
    }
    if (settled.some(([, result]) => "code" in result)) this._dropLate()
    return settled.length > 0
  }

  /** Fails the segments that have timed out, and drops those that can't have been stored. */
  private _dropLate(): void {
    const time = now()
    const dropped = this._extract((segment) => segment.call.deadline! <= time)
    const why = (segment: Segment) => `no acknowledgement within ${segment.timeout} s: ${this._servers._reason}`
    for (const segment of dropped) segment.settle(notSent(why(segment)))
    for (const { segments } of this._sequencer.numbered)
      for (const segment of segments) if (segment.call.deadline! <= time) segment.settle(outcomeUnknown(why(segment)))
    if (this._isBusy) return
    clearInterval(this._watch)
    this._watch = undefined
    if (this._servers._closesIdle) this._idleTimer._start()
  }

  close(why = notSent(CLOSED)): void {
    this._closed = true
    this._failAll(why, outcomeUnknown(why.message))
  }

  /** Fails every call: with `unknown` if its messages may be stored, and otherwise with `unsent`. */
  private _failAll(unsent: LanyingError, unknown = new LanyingError(unsent.code, unsent.message, "unknown")): void {
    this._sequencer.giveUp(unknown, unsent)
    this._deliver()
    this._queuedBytes = 0
    notifyCallers({ segments: this._queue.splice(0) }, unsent, this._servers.log)
    if (this._owed.size) this.reroute()
  }
}

function notifyCallers(batch: Batch, result: Result, log: string): void {
  let index = 0
  for (const { drafts, settle } of batch.segments)
    settle(result instanceof LanyingError ? result : drafts.map(() => ackOf(result, index++, log)))
}

const ackOf = ({ first_seq, timestamp, duplicate }: Stored, index: number, log: string): Ack => ({
  log,
  seq: first_seq + index,
  timestamp: BigInt(timestamp) + BigInt(index),
  duplicate,
})
const storedOf = ({ header }: Frame) => header as unknown as Stored
export const acksOf = (frame: Frame, log: string): Ack[] =>
  Array.from({ length: storedOf(frame).count }, (_, index) => ackOf(storedOf(frame), index, log))
