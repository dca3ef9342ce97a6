/**
 * Applies `Liveness` to one connection, from its welcome on: pings the node, and closes the connection in the end.
 *
 * A connection is active while a reply is due or messages are expected. Otherwise it is idle, and its node may be silent
 * for `IDLE_S`. The one timer is set for the next time at which the verdict can change.
 */
import { type Link, SLOW_BYTES_S, type Suspect, now } from "./link.js"
import { Liveness, Spare, State } from "./liveness.js"

/** How long a node may be silent while a connection is active. A slow handshake or an upload raises that of the web. */
export const SILENCE_S = { tcp: 1.2, web: 3, webMax: 10 }
const IDLE_S = 30
/** The share of the silence after which a connection that expects messages pings. */
const QUIET_SHARE = 5 / 8

/** What a watcher needs of `NodeConnection`, which explains the members. */
interface Watched {
  readonly address: string
  readonly link: Link
  readonly _isOpen: boolean
  readonly _heardAt: number
  readonly _activeUntil: number
  readonly _replyDueSince: number | null
  readonly _unconfirmedBytes: number
  readonly _unheardBytes: number
  readonly _keptSMax: number
  _isNeeded(): boolean
  _onChange(): void
  _noteDrain(): void
  _ping(): void
  _closeSilent(): void
  close(): void
}

export class Watcher implements Suspect {
  _state = State.answering
  _spare = Spare.none
  _liveness: Liveness
  private _timer: ReturnType<typeof setTimeout> | undefined
  private _checkAt = Infinity
  /** When the ping was sent that has no answer yet. */
  private _pingedAt: number | undefined
  /**
   * Whether that ping was caused by another connection's doubt. To pass such a doubt on would make connections ping in
   * turns.
   */
  private _isDoubted = false

  constructor(
    private readonly _conn: Watched,
    private readonly _isWeb: boolean,
    private readonly _greetingS: number,
  ) {
    this._liveness = new Liveness(IDLE_S, _greetingS)
    _conn.link.suspects.add(this)
    this._check()
  }

  /** For how long the connection has been silent. */
  get _silentS(): number {
    return Math.max(0, now() - this._liveness.silentAt)
  }
  private get _expectsMessages(): boolean {
    return this._conn._heardAt < this._conn._activeUntil
  }
  private get _isActive(): boolean {
    return this._expectsMessages || this._conn._replyDueSince !== null
  }
  private get _silenceS(): number {
    if (!this._isActive) return IDLE_S
    if (!this._isWeb) return SILENCE_S.tcp
    const conn = this._conn
    const uploadS = Math.max(conn._unconfirmedBytes, conn._unheardBytes) / SLOW_BYTES_S // a ping waits behind it
    return Math.min(SILENCE_S.web + 2 * (conn.link._answeredInS + uploadS), SILENCE_S.webMax)
  }

  _noteHeard(): void {
    const wasPinged = this._pingedAt !== undefined
    this._pingedAt = undefined
    this._isDoubted = false
    if (wasPinged || (this._expectsMessages && this._liveness._silenceS === IDLE_S)) this._check()
  }

  _noteRequest(): void {
    const silenceS = this._silenceS
    if (this._pingedAt === undefined) {
      if (this._checkAt > now() + silenceS / 2) this._check()
    } else if (this._liveness._silenceS === IDLE_S && silenceS < IDLE_S) this._probe() // the idle ping has too much time
  }

  /** Pings at once. The node has half of `silenceS` for its answer. */
  _probe(silenceS = this._silenceS): void {
    if (this._state >= State.silent) return this._conn._ping()
    this._liveness = new Liveness(silenceS, this._greetingS)
    this._pingedAt = now()
    this._liveness.doubt(now() + silenceS / 2)
    this._check()
  }

  doubt(address: string, silentAt: number): void {
    if (this._pingedAt !== undefined) return
    if (!this._isActive) this._conn._ping()
    else if (address === this._conn.address) {
      this._isDoubted = true
      this._liveness.doubt(silentAt)
      this._check()
    }
  }
  closeIfQuiet(silentS: number): void {
    if (!this._isActive && this._state < State.suspect && now() - this._conn._heardAt > silentS) this._conn.close()
  }

  _check(): void {
    const conn = this._conn
    const liveness = this._liveness
    if (!conn._isOpen) return
    if (this._pingedAt === undefined) liveness._silenceS = this._silenceS
    const time = now()
    const [state, checkAt, mustPing] = liveness.check(time, {
      heardAt: conn._heardAt,
      replyDueSince: conn._replyDueSince,
      quietSMax: this._expectsMessages ? QUIET_SHARE * liveness._silenceS : IDLE_S / 2,
      queueS: conn.link._queueS,
      unconfirmedBytes: conn._unconfirmedBytes,
      wantsSmallFrames: conn.link._wantsSmallFrames,
      spare: this._spare,
      keptSMax: conn._isNeeded() ? conn._keptSMax : 0,
      replacingIsFutile: conn.link._replacements._areFutile,
    })
    const onTimer = () => {
      conn._noteDrain()
      this._check()
    }
    clearTimeout(this._timer)
    this._checkAt = checkAt
    this._timer = setTimeout(onTimer, Math.ceil(1000 * (checkAt - time)))
    if (mustPing) {
      this._pingedAt = time
      conn._ping()
    }
    this._enter(state)
  }

  private _enter(state: State): void {
    const conn = this._conn
    const before = this._state
    const begins = (next: State) => before < next && state >= next
    this._state = state
    if (begins(State.late) && !this._isDoubted)
      for (const other of conn.link.suspects) other.doubt?.(conn.address, this._liveness.silentAt)
    if (begins(State.silent) && !this._isDoubted) conn.link.suspectAll(now() - this._pingedAt!)
    if (state !== before) conn._onChange()
    if (state > State.silent) conn._closeSilent()
  }

  _stop(): void {
    clearTimeout(this._timer)
    this._conn.link.suspects.delete(this)
  }
}
