/**
 * What a client has learnt about its link to the cluster, from how its connections behave. No I/O.
 *
 * A port of `client/network/link_quality.py`, which explains the rules. On a slow link frames are small, and a ping may
 * wait behind them.
 */
import { now } from "../platform/platform.js"
import { Replacements } from "./replacements.js"

export { now }

/** The size of a small frame. It takes 1.6 s at 20 kbit/s. */
export const FRAME_BYTES = 4 << 10
export const MEMORY_S = 60
/** How many bytes a connection must carry to show that it has room for any frame. */
export const PROVEN_BYTES = 2 << 20
export const SLOW_BYTES_S = 32_000
const STEP_S = 0.025
const SLOW_STEPS = 4
/** What may be queued ahead of a ping on a slow link. */
const QUEUE_BYTES = 16 << 10
const QUEUE_S_MAX = 8
/** What HTTP, which has no ping, adds to its timeouts on a slow link. */
const SLOW_HTTP_S = 14
const BREAKS_MAX = 2
/** The shortest timeout of a handshake or an HTTP request. A node waits up to 2 s for a pusher before it answers. */
const ANSWER_S_MIN = 2.5
/** How long a client is active after a message. It then checks a quiet node, while a phone's radio is on anyway. */
export const ACTIVE_S = 5

/** Tells whether one transfer trickles. */
export class TransferMeter {
  private _bytes = 0
  private _since = now()
  private _slowSteps = 0
  /** The bytes and the seconds of the successive slow steps together. */
  private _slowBytes = 0
  private _slowS = 0

  /**
   * Starts to measure. On a link that `_wasSlow`, one slow step is enough: a browser sees few steps of a small frame.
   */
  constructor(private readonly _wasSlow = false) {}

  /** Records that `size` more bytes have arrived, `seconds` after the last step. Returns `isSlow`. */
  add(size: number, seconds = now() - this._since): boolean {
    this._bytes += size
    if (seconds >= STEP_S) {
      if (this._bytes < SLOW_BYTES_S * seconds) {
        this._slowSteps++
        this._slowBytes += this._bytes
        this._slowS += seconds
      } else this._slowSteps = this._slowBytes = this._slowS = 0
      this._bytes = 0
      this._since += seconds
    }
    return this.isSlow
  }
  /** The rate of a transfer that `isSlow`. */
  get _bytesS(): number {
    return this._slowBytes / this._slowS
  }
  get isSlow(): boolean {
    return this._slowSteps >= (this._wasSlow ? 1 : SLOW_STEPS)
  }
}

export interface Suspect {
  /**
   * Tells this connection that another one to `address` is late, and counts as silent at `silentAt`. This one may then
   * show that the node is alive.
   */
  doubt?(address: string, silentAt: number): void
  closeIfQuiet(silentS: number): void
}

export class Link {
  /** The shorter time of the last two handshakes or HTTP requests. One slow answer says nothing about the link. */
  _answeredInS = 0
  private _lastAnswerS = Infinity
  /** The open connections and event streams, which tend to die together, as after a change of network. */
  readonly suspects = new Set<Suspect>()
  /** Whether the last node was heard over the browser's network. Otherwise its being offline says nothing. */
  _needsNetwork = false
  private _smallUntil = 0
  private _slowUntil = 0
  private _bytesS = 0
  /** The number of successive connections that have broken, and when the last one did. */
  private _breaks = 0
  private _brokeAt = 0
  readonly _replacements = new Replacements(this)

  get _wantsSmallFrames(): boolean {
    return now() < this._smallUntil
  }
  /** How long a ping may wait behind other frames. It is 0 unless data has trickled lately. */
  get _queueS(): number {
    if (now() >= this._slowUntil) return 0
    return Math.min(QUEUE_BYTES / this._bytesS, QUEUE_S_MAX)
  }

  /** How long a handshake or an HTTP request may take after that many `timeouts`. The first few may be one node. */
  answerS(timeouts: number): number {
    return Math.max(ANSWER_S_MIN, 2 * this._answeredInS) * 2 ** Math.max(0, timeouts - 2)
  }
  /** The seconds that an HTTP request gets in addition to `answerS`. It is 0 unless the link is slow. */
  get patience(): number {
    return this._queueS ? SLOW_HTTP_S : 0
  }
  /**
   * Closes all connections and streams that have been quiet for `silentS`, after which one has timed out. Each would
   * otherwise cost a timeout of its own.
   */
  suspectAll(silentS: number): void {
    for (const suspect of this.suspects) suspect.closeIfQuiet(silentS)
  }

  noteAnswer(seconds: number): void {
    this._answeredInS = Math.min(seconds, this._lastAnswerS)
    this._lastAnswerS = seconds
  }
  _noteTrickle(meter: TransferMeter): void {
    this._bytesS = meter._bytesS
    this._smallUntil = this._slowUntil = now() + MEMORY_S
  }
  /**
   * Counts a connection that was lost while a frame was on its way. After `BREAKS_MAX` in a row, frames are kept small.
   */
  _noteBreak(openedAt: number): void {
    if (openedAt >= this._brokeAt) {
      if (now() - this._brokeAt > MEMORY_S) this._breaks = 0
      this._breaks++
      this._brokeAt = now()
    }
    if (this._breaks >= BREAKS_MAX) this._smallUntil = now() + MEMORY_S
  }
  /**
   * Forgets the breaks, because one connection has carried `size` bytes, at least `PROVEN_BYTES`, in `seconds`. If that
   * was fast, the link also stops counting as slow.
   */
  noteCarried(size: number, seconds: number): void {
    this._breaks = 0
    if (size >= 2 * SLOW_BYTES_S * seconds) this._smallUntil = this._slowUntil = 0
  }
}
