/**
 * The one rule by which a client decides that a node is gone. No I/O: `network/watcher.ts` applies it to each connection.
 *
 * A port of `client/network/liveness.py`, which explains the states and the fields.
 */
const STEPS = 8
const HANDSHAKE_ROUND_TRIPS = 3
const LATE_PINGS = 2
const ROUND_TRIP_S_MAX = 8
export const KEPT_SILENCES = 11
const UPLOAD_BYTES_S_MIN = 2_000

export const enum State {
  answering,
  late,
  suspect,
  silent,
  replaced,
  gone,
}
/** Which node has answered on a spare connection. */
export const enum Spare {
  none,
  sameNode,
  otherNode,
}

/** What is known about a connection at one check. */
export interface Observation {
  heardAt: number
  replyDueSince: number | null
  quietSMax: number
  queueS: number
  unconfirmedBytes: number
  wantsSmallFrames: boolean
  spare: Spare
  keptSMax: number
  replacingIsFutile: boolean
}
export type CheckResult = [state: State, checkAt: number, mustPing?: boolean]

/** A ping without an answer, and when each state begins unless one comes. */
interface Ping {
  _sentAt: number
  _lateAt: number
  _suspectAt: number
  _silentAt: number
}

/** Judges one connection, whose welcome came `_greetingS` after the hello. */
export class Liveness {
  /** How long the last pings took, since the last answer that needed no ping. */
  private _pingTimesS: number[] = []
  private _heardAt = -Infinity
  private _ping: Ping | null = null
  private _doubtedUntil: number | null = null
  private _verdict: CheckResult = [State.answering, Infinity]
  private _wasPostponed = false

  constructor(
    /** How long the node may be silent. It may change between two pings, because an idle connection has more time. */
    public _silenceS: number,
    private readonly _greetingS: number,
  ) {}

  private get _stepS(): number {
    return this._silenceS / STEPS
  }
  private get _distanceS(): number {
    return Math.min(this._greetingS, this._silenceS / 4) // a longer greeting may have met a busy node
  }

  /** When the connection counts as silent, unless its ping is answered. */
  get silentAt(): number {
    return this._ping?._silentAt ?? Infinity
  }

  /**
   * Makes the next check ping, because another connection to the node is late, and counts as silent at `silentAt`. Both
   * then cost one wait.
   */
  doubt(silentAt: number): void {
    this._doubtedUntil = silentAt
  }

  /**
   * Forgets how long the last pings took. The late answers were the server's fault, so the next ones must count as late
   * too.
   */
  _forgetRoundTrip(): void {
    this._pingTimesS = []
  }

  check(now: number, seen: Observation): CheckResult {
    if (seen.heardAt !== this._heardAt) this._noteAnswer(seen.heardAt)
    if (this._ping) this._verdict = this._checkPinged(now, seen, this._ping)
    else this._verdict = this._checkAnswering(now, seen)
    this._doubtedUntil = null
    return this._verdict
  }

  private _noteAnswer(heardAt: number): void {
    if (this._ping) this._pingTimesS = [...this._pingTimesS, heardAt - this._ping._sentAt].slice(-LATE_PINGS)
    else this._pingTimesS = []
    this._heardAt = heardAt
    this._ping = null
    this._wasPostponed = false
  }

  private _checkAnswering(now: number, seen: Observation): CheckResult {
    let pingAt = seen.heardAt + seen.quietSMax
    if (seen.replyDueSince !== null) {
      const waitingSince = Math.max(seen.heardAt, seen.replyDueSince)
      pingAt = Math.min(pingAt, waitingSince + this._silenceS / 2)
    }
    if (now < pingAt && this._doubtedUntil === null) return [State.answering, pingAt]
    this._ping = this._planPing(now, seen)
    return [State.answering, this._ping._lateAt, true]
  }

  private _planPing(now: number, seen: Observation): Ping {
    const roundTripS = this._roundTripS(seen)
    let overdueAt = now + roundTripS + Math.max(roundTripS / 2, 2 * this._stepS)
    let silentAt = Math.max(now + this._silenceS / 2, overdueAt)
    if (this._doubtedUntil !== null) {
      overdueAt = now + roundTripS + this._stepS
      silentAt = Math.max(this._doubtedUntil, overdueAt)
    } else if (seen.replyDueSince !== null && !this._pingTimesS.length) {
      // Replies have been prompt so far, so the request has served as an earlier ping.
      overdueAt = Math.max(overdueAt - this._silenceS / 2, now + this._stepS / 2)
    }
    const suspectAt = Math.max(overdueAt, silentAt - HANDSHAKE_ROUND_TRIPS * this._distanceS)
    const lateAt = Math.min(suspectAt, silentAt - this._stepS)
    return { _sentAt: now, _lateAt: lateAt, _suspectAt: suspectAt, _silentAt: silentAt }
  }

  private _roundTripS(seen: Observation): number {
    let roundTripS = this._distanceS + seen.queueS
    if (this._pingTimesS.length === LATE_PINGS) roundTripS = Math.max(roundTripS, Math.min(...this._pingTimesS))
    return Math.min(roundTripS, ROUND_TRIP_S_MAX)
  }

  private _checkPinged(now: number, seen: Observation, ping: Ping): CheckResult {
    const [state, checkAt] = this._verdict
    const nextStepAt = now + this._stepS
    const hasPaused = now > checkAt + this._stepS
    this._wasPostponed = hasPaused && !this._wasPostponed
    if (this._wasPostponed) return [state, nextStepAt] // this program has stood still, and may not have read the answer yet
    if (now < ping._lateAt) return [State.answering, ping._lateAt]
    if (now < ping._suspectAt) return [State.late, ping._suspectAt]
    if (now < ping._silentAt) return [State.suspect, Math.min(nextStepAt, ping._silentAt)]
    return [this._stateWhenSilent(now - ping._silentAt, seen), nextStepAt]
  }

  private _stateWhenSilent(silentS: number, seen: Observation): State {
    const keptS = KEPT_SILENCES * this._silenceS
    const uploadS = seen.unconfirmedBytes / UPLOAD_BYTES_S_MIN
    // On a poor link a handshake can pass an upload. Beginning that again each time would never finish it.
    const mayBeUploading = seen.wantsSmallFrames && silentS < Math.min(uploadS, keptS)
    if (seen.spare === Spare.otherNode) return State.replaced
    if (seen.spare === Spare.sameNode && !mayBeUploading && !seen.replacingIsFutile) return State.replaced
    if (silentS >= Math.min(keptS + uploadS, seen.keptSMax)) return State.gone
    return State.silent
  }
}
