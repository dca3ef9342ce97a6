/**
 * Closes a connection that a page or app no longer uses, because a node has thousands of those. Node.js keeps its
 * connections, and so does a page that uses one at a regular interval, which would otherwise pay a handshake each time.
 */
import { setBackgroundTimer } from "./backoff.js"
import { hasTcp, now } from "./platform.js"

const IDLE_S = 28
/** Two intervals count as regular if they differ by less than this share. */
const TOLERANCE = 0.1

export class IdleTimer {
  private _timer: ReturnType<typeof setTimeout> | undefined
  private _idleSince = Infinity
  private _lastIdleS = 0
  private _keptS = IDLE_S

  constructor(private readonly _close: () => void) {}

  _noteIdle(): void {
    if (hasTcp()) return
    clearTimeout(this._timer)
    this._idleSince = now()
    this._timer = setBackgroundTimer(this._close, 1000 * this._keptS)
  }

  _noteUse(): void {
    if (this._idleSince === Infinity) return
    const idleS = now() - this._idleSince
    clearTimeout(this._timer)
    this._idleSince = Infinity
    if (idleS < IDLE_S) return
    if (Math.abs(idleS - this._lastIdleS) < TOLERANCE * idleS) this._keptS = (1 + TOLERANCE) * idleS
    else this._keptS = IDLE_S
    this._lastIdleS = idleS
  }
}
