/**
 * What a client has learnt about its link to the cluster, from how its connections behave. No I/O.
 *
 * A port of `client/link_quality.py`, which explains the rules. On a slow link frames are small and timeouts long. One failure
 * of a node on a quick link causes neither.
 */
import { now } from "./platform.js"

export { now }

/** The size of a small frame. It takes 1.6 s at 20 kbit/s. */
export const FRAME_BYTES = 4 << 10
export const MEMORY_S = 60
/** A connection that carries this much has room for any frame. */
export const PROVEN_BYTES = 2 << 20
export const SLOW_BYTES_S = 32_000
const STEP_S = 0.025
const SLOW_STEPS = 4
const PATIENCE_S = 14
const BREAKS_MAX = 2
const SILENCES_MAX = 3
const SILENCES_APART_S = 30
const SLOW_GREETING_S = 0.15
const YOUNG_S = 15
/** A node waits up to 2 s for a pusher before it answers. */
const ANSWER_S_MIN = 2.5
/** A client is active for this long after a message. It then checks a quiet node, while a phone's radio is on anyway. */
export const ACTIVE_S = 5

/** Tells whether one transfer trickles. */
export class TransferMeter {
  private _bytes = 0
  private _since = now()
  private _slowSteps = 0

  /** On a link that `wasSlow`, one slow step is enough: a browser sees few steps of a small frame. */
  constructor(private readonly _wasSlow = false) {}

  /** Records that `size` more bytes have arrived. Returns `isSlow`. */
  add(size: number): boolean {
    const seconds = now() - this._since
    this._bytes += size
    if (seconds >= STEP_S) {
      this._slowSteps = this._bytes < SLOW_BYTES_S * seconds ? this._slowSteps + 1 : 0
      this._bytes = 0
      this._since += seconds
    }
    return this.isSlow
  }
  get isSlow(): boolean {
    return this._slowSteps >= (this._wasSlow ? 1 : SLOW_STEPS)
  }
}

/** The number of successive connections that have failed, and when and where the last one did. */
type Streak = [length: number, failedAt: number, where?: string]

function extended(streak: Streak, openedAt: number, apartS: number, where?: string): Streak {
  const [length, failedAt, there] = streak
  return openedAt < failedAt ? streak : [now() - failedAt <= apartS && where === there ? length + 1 : 1, now(), where]
}

export interface Suspect {
  /** Gives it the chance to show that it is alive. */
  probeIfIdle?(): void
  closeIfQuiet(silentS: number): void
}

export class Link {
  /** The shorter time of the last two handshakes or HTTP requests. One slow answer says nothing about the link. */
  _answeredInS = 0
  private _lastAnswerS = Infinity
  /** The open connections and event streams, which tend to die together, as after a change of network. */
  readonly suspects = new Set<Suspect>()
  private _smallUntil = 0
  private _patientUntil = 0
  private _breaks: Streak = [0, 0]
  private _silences: Streak = [0, 0]

  get _wantsSmallFrames(): boolean {
    return now() < this._smallUntil
  }
  /** The seconds to add to a timeout. */
  get patience(): number {
    return now() < this._patientUntil ? PATIENCE_S : 0
  }

  /** How long a handshake or an HTTP request may take after that many `timeouts`. The first few may be one node. */
  answerS(timeouts: number): number {
    return Math.max(ANSWER_S_MIN, 2 * this._answeredInS) * 2 ** Math.max(0, timeouts - 2)
  }
  /** One has timed out after `silentS`. Each of the others would otherwise cost a timeout of its own. */
  suspectAll(silentS: number): void {
    for (const suspect of this.suspects) suspect.closeIfQuiet(silentS)
  }

  noteAnswer(seconds: number): void {
    this._answeredInS = Math.min(seconds, this._lastAnswerS)
    this._lastAnswerS = seconds
  }
  _noteTrickle(): void {
    this._smallUntil = this._patientUntil = now() + MEMORY_S
  }
  /** A connection was lost while a frame was on its way. */
  _noteBreak(openedAt: number): void {
    this._breaks = extended(this._breaks, openedAt, MEMORY_S)
    if (this._breaks[0] >= BREAKS_MAX) this._smallUntil = now() + MEMORY_S
  }
  /** A node has greeted a connection, and then let it time out. */
  noteSilence(openedAt: number, address: string): void {
    this._silences = extended(this._silences, openedAt, SILENCES_APART_S, address)
    if (this._silences[0] >= SILENCES_MAX) this._patientUntil = now() + MEMORY_S
  }
  /** A connection has timed out while it was uploading. */
  _noteStuckUpload(openedAt: number, greetedAt: number): void {
    if (greetedAt - openedAt >= SLOW_GREETING_S && now() - greetedAt <= YOUNG_S) this._noteTrickle()
  }
  /** One connection has carried `size` bytes, at least `PROVEN_BYTES`, in `seconds`. */
  noteCarried(size: number, seconds: number): void {
    this._breaks[0] = 0
    if (size >= 2 * SLOW_BYTES_S * seconds) this._smallUntil = this._patientUntil = 0
  }
}
