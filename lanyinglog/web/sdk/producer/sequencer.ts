/**
 * The idempotent producer: numbers batches, decides what to send or resend, and tracks outcomes. No I/O.
 *
 * A port of `client/producer/sequencer.py`, which explains the rules; `tests/web` checks that both behave alike. A
 * batch keeps its first number. A refused batch ends its producer id, and later batches continue under a new one. A
 * definite error is reported only if every attempt got a reply. But a batch that its conditions refuse has used up its
 * number, and the log answers every copy alike, so that error settles it like an acknowledgement.
 * The parts of a refused joint batch wait again, so nothing is sent behind one.
 */
import { lastOf } from "../codec.js"
import { LanyingError, isRefusal, outcomeUnknown } from "../errors.js"
import { type Lineage, SEQ_MAX, rewound, sharedWith } from "../lineage.js"
import { IS_MINI } from "../platform/platform.js"

export const WINDOW = 16

/** A node's acknowledgement of a batch. */
export interface Stored {
  first_seq: number
  count: number
  timestamp: bigint
  duplicate: boolean
}
export type Result = Stored | LanyingError
export type Advice = "continue" | "pause" | "leave"
const enum State {
  ready,
  sent,
  /** Answered out of order: to be sent after the one before it. */
  held,
  refused,
  /** Settled. It stays in the window until all earlier ones are settled. */
  done,
}

export interface InflightBatch<B> {
  batch: B
  number: number
  encoded: Uint8Array
  state: State
  /** Whether one of its attempts ended without a reply, so that the log may have it. */
  tainted: boolean
  sentAt: number
  heldAt: number
  wasHead: boolean
  error?: LanyingError
  _reduction?: Reduction<B>
}
/** The state of a refused joint batch that is sent again with only the first of `_parts`. */
interface Reduction<B> {
  _parts: B[]
  _rejected: [B, LanyingError][]
  /** Whether the log may have that part alone. An acknowledgement would then not tell it from the next. */
  _tainted?: boolean
}

export interface BatchCodec<B> {
  newId(): Uint8Array
  encode(id: Uint8Array, number: number, batch: B): Uint8Array
  count(batch: B): number
  /** The parts of a batch that may be stored without each other, or nothing if it must stay whole. */
  divide(batch: B): B[]
}
/** What the sequencer needs to know about joint batches. */
export interface JointRules<B> {
  _isJoint(batch: B): boolean
  /** Notes the refusal of a joint batch, and returns the batches to send in its place. */
  _separate(batch: B, error: LanyingError): B[]
}

const mayBeStored = (flight: InflightBatch<unknown>) => flight.tainted || flight.state === State.sent
function taint(flight: InflightBatch<unknown>): void {
  flight.tainted = true
  if (flight._reduction) flight._reduction._tainted = true
}
function mayBeReduced({ tainted, _reduction: reduction }: InflightBatch<unknown>): boolean {
  if (!reduction) return tainted
  const partsTried = reduction._rejected.length + 1 // each has cost a round trip
  return !reduction._tainted && partsTried < WINDOW && reduction._parts.length > 1
}
const PARTIAL_ERRORS = ["bad_batch", "bad_topic", "forbidden"]
const FORGOTTEN = ["batch_out_of_order", "producer_unknown"]

export class Sequencer<B> {
  _windowMax = WINDOW
  newestAcked = 0
  private _id: Uint8Array
  private _lastNumber = 0
  private _lineage: Lineage | null = null
  private _logReplaced = false
  private _sends = 0
  private _window: InflightBatch<B>[] = []
  private _waiting: B[] = []
  private _settled: [B, Result][] = []

  constructor(
    private readonly _codec: BatchCodec<B>,
    private readonly _joint?: JointRules<B>,
  ) {
    this._id = _codec.newId()
  }

  get hasCapacity(): boolean {
    return !this._waiting.length && this._hasFreeSlot
  }
  private get _hasFreeSlot(): boolean {
    const newest = lastOf(this._window)
    if (!IS_MINI && newest && newest.state !== State.done && this._joint?._isJoint(newest.batch)) return false
    return this._window.length < this._windowMax
  }
  get unsettled(): number {
    return this._waiting.length + this.numbered.length
  }
  get awaitsReply(): boolean {
    return this._window.some((flight) => flight.state === State.sent)
  }

  /** Unsettled batches that keep their numbers, because some node may have them. */
  get numbered(): B[] {
    return this._window.filter((flight) => flight.state !== State.done).map((flight) => flight.batch)
  }

  push(batch: B): void {
    this._waiting.push(batch)
  }

  /** The next flight to send. Null if there is none, if all must wait, or if the next batch could not be encoded. */
  nextSend(): InflightBatch<B> | null {
    let before: InflightBatch<B> | null = null
    let unanswered = 0
    for (const flight of this._window) {
      if (flight.state === State.done) continue
      if (flight.state === State.sent) unanswered++
      if (unanswered >= this._windowMax || flight.state === State.refused) return null
      if (flight.state === State.ready || (flight.state === State.held && resent(before, flight.heldAt)))
        return this._send(flight, before === null)
      before = flight
    }
    const fresh = this._nextNumbered()
    return fresh && this._send(fresh, before === null)
  }

  private _nextNumbered(): InflightBatch<B> | null {
    if (!this._waiting.length || !this._hasFreeSlot) return null
    const batch = this._waiting.shift()!
    const number = this._lastNumber + 1
    try {
      const encoded = this._codec.encode(this._id, number, batch)
      const state: State = State.ready
      this._window.push({ batch, number, encoded, state, tainted: false, sentAt: 0, heldAt: 0, wasHead: false })
    } catch (error) {
      if (!(error instanceof LanyingError)) throw error
      this._settled.push([batch, error]) // it never had a number, so the others can go on
      return null
    }
    this._lastNumber = number
    return lastOf(this._window)!
  }

  private _send(flight: InflightBatch<B>, isHead: boolean): InflightBatch<B> {
    flight.state = State.sent
    flight.sentAt = ++this._sends
    flight.wasHead = isHead
    return flight
  }

  /** Handles a lost connection: batches that await a reply become tainted, and are resent. */
  connectionLost(): void {
    for (const flight of this._window) {
      if (flight.state === State.sent) taint(flight)
      if (flight.state === State.sent || flight.state === State.held) flight.state = State.ready
    }
    this._renumber()
  }

  /** Takes back the numbers of trailing batches that can't have been stored. */
  private _renumber(): void {
    for (let last; (last = lastOf(this._window));) {
      if (last.tainted || (last.state !== State.ready && last.state !== State.held)) return
      this._waiting.unshift(this._window.pop()!.batch)
      this._lastNumber--
    }
  }

  /** Replaces each batch that can't have been stored with `change(batch)`. Null removes it. */
  revise(change: (batch: B) => B | null): void {
    this._renumber()
    this._waiting = this._waiting.map(change).filter((batch) => batch !== null) as B[]
  }

  /** Fails all batches: with `unknown` if they may be stored, else with `unsent`. */
  giveUp(unknown: LanyingError, unsent: LanyingError): void {
    for (const flight of this._window) this._settle(flight, mayBeStored(flight) ? unknown : unsent)
    for (const batch of this._waiting) this._settled.push([batch, unsent])
    this._waiting = []
    this.startOver()
  }

  takeSettled(): [B, Result][] {
    const settled = this._settled
    this._settled = []
    return settled
  }

  acked(flight: InflightBatch<B>, ack: Stored): void {
    if (flight.state !== State.sent) return
    this._logReplaced = false
    this.newestAcked = Math.max(this.newestAcked, ack.first_seq + ack.count - 1)
    const reduction = flight._reduction
    if (!IS_MINI && reduction && ack.count === this._codec.count(reduction._parts[0])) {
      this._settled.push(...reduction._rejected)
      flight.batch = reduction._parts[0]
      this._waiting.unshift(...reduction._parts.slice(1))
    }
    const isSame = ack.count === this._codec.count(flight.batch)
    this._settle(flight, isSame ? ack : new LanyingError("continuity", `${ack.count} messages were acknowledged`))
    this._advance()
  }

  failed(flight: InflightBatch<B>, error: LanyingError): Advice {
    if (flight.state !== State.sent) return "continue"
    if (isRefusal(error)) {
      this._logReplaced = false
      if (!IS_MINI && this._joint?._isJoint(flight.batch)) {
        flight.state = State.done
        this._waiting.unshift(...this._joint._separate(flight.batch, error))
      } else this._settle(flight, error)
      this._advance()
      return "continue"
    }
    if (error.outcome === "unknown") {
      taint(flight)
      flight.state = State.ready
      return "leave"
    }
    if (["not_leader", "shutting_down", "busy"].includes(error.code)) {
      flight.state = State.ready
      return error.code === "busy" ? "pause" : "leave"
    }
    if (
      !IS_MINI &&
      this._joint?._isJoint(flight.batch) &&
      mayBeReduced(flight) &&
      PARTIAL_ERRORS.includes(error.code)
    ) {
      if (flight._reduction) flight._reduction._rejected.push([flight._reduction._parts.shift()!, error])
      else flight._reduction = { _parts: this._codec.divide(flight.batch), _rejected: [] }
      flight.encoded = this._codec.encode(this._id, flight.number, flight._reduction._parts[0])
      flight.state = State.ready
    } else if (FORGOTTEN.includes(error.code) && !flight.wasHead) {
      flight.state = State.held
      flight.heldAt = this._sends
    } else {
      flight.state = State.refused
      flight.error = error
      this._advance()
    }
    return "continue"
  }

  /** Drops settled flights from the front. A refused flight that is then the first one ends this id. */
  private _advance(): void {
    while (this._window[0]?.state === State.done) this._window.shift()
    if (this._window[0]?.state === State.refused) this._endId(this._window.shift()!)
  }

  private _endId(refused: InflightBatch<B>): void {
    const error = refused.error!
    const requeued: B[] = []
    let parts: B[]
    if (error.code === "wrong_log" || (this._logReplaced && FORGOTTEN.includes(error.code))) {
      for (const flight of [refused, ...this._window]) flight.tainted = false
      requeued.push(refused.batch)
    } else if (refused.tainted) {
      this._settle(refused, outcomeUnknown(`rejected, but an earlier attempt may be stored: ${error.message}`))
    } else if (error.code === "producer_unknown" && refused.number > 1) requeued.push(refused.batch)
    else if (!IS_MINI && this._joint?._isJoint(refused.batch))
      requeued.push(...this._joint._separate(refused.batch, error))
    else if (PARTIAL_ERRORS.includes(error.code) && (parts = this._codec.divide(refused.batch)).length)
      requeued.push(...parts)
    else this._settle(refused, error)
    refused.state = State.done
    for (const flight of this._window) {
      if (flight.state === State.done) continue
      if (refused.tainted && mayBeStored(flight))
        this._settle(flight, outcomeUnknown("a batch before it has an unknown outcome"))
      else {
        flight.state = State.done // so that late answers to the old number are ignored
        requeued.push(flight.batch)
      }
    }
    this._waiting.unshift(...requeued)
    this.startOver()
  }

  /**
   * Checks the next node's eras. Returns false if it lags too far to tell. Throws `rewound`, once, if its log lacks
   * acknowledged messages.
   */
  joins(lineage: Lineage): boolean {
    const shared = sharedWith(this._lineage, lineage)
    if (shared === null) return false
    this._lineage = lineage.length ? lineage : (this._lineage ?? [])
    if (shared < SEQ_MAX) {
      this._logReplaced = true
      if (this.newestAcked > shared) {
        const lost = this.newestAcked
        this.newestAcked = shared
        throw rewound(lost, shared)
      }
    }
    return true
  }

  /** Takes a new producer id. No batch may be in flight. */
  startOver(): void {
    this._logReplaced = false
    this._window = []
    this._id = this._codec.newId()
    this._lastNumber = 0
  }

  private _settle(flight: InflightBatch<B>, result: Result): void {
    if (flight.state === State.done) return
    flight.state = State.done
    this._settled.push([flight.batch, result])
  }
}

/** Whether the flight before is settled, or was sent again after the next one was held. */
const resent = (before: InflightBatch<unknown> | null, heldAt: number) =>
  before === null || (before.state === State.sent && before.sentAt > heldAt)
