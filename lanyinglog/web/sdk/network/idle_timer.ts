/** Closes an unused connection of a client with `closeIdle`, because a node may have thousands of those. */
import { setBackgroundTimer } from "./backoff.js"

const IDLE_S = 28

export class IdleTimer {
  private _timer: ReturnType<typeof setTimeout> | undefined

  constructor(private readonly _close: () => void) {}

  _start(): void {
    this._stop()
    this._timer = setBackgroundTimer(this._close, 1000 * IDLE_S)
  }

  _stop(): void {
    clearTimeout(this._timer)
  }
}
