/**
 * Decides which of a user's tabs stream the inbox, since a browser opens only six HTTP/1.1 connections to a host.
 *
 * The visible tabs do, and the one that holds a lock. They tell the others when to fetch the list. No entry passes
 * between tabs, so each sees only what its own token allows.
 */
import type { Signal } from "../platform/types.js"

export class Tabs {
  private _hasLock = false
  private _channel: BroadcastChannel | undefined
  private _turn = new AbortController()
  private _isStreaming = false
  private readonly _closed = new AbortController()

  constructor(signal: Signal) {
    signal.addEventListener("abort", () => {
      this._closed.abort()
      this._turn.abort()
      this._channel?.close()
    })
    document.addEventListener("visibilitychange", () => this._review(), { signal: this._closed.signal })
  }

  /** Whether this tab streams now, and a signal for when that changes, or when it should fetch the list again. */
  nextTurn(): [isStreaming: boolean, ended: Signal] {
    this._turn = new AbortController()
    return [(this._isStreaming = this._shouldStream()), this._turn.signal]
  }

  /** Joins the other tabs that have the inbox `name`. Only the first call counts. */
  join(name: string): void {
    const { signal } = this._closed
    if (this._channel || signal.aborted) return
    this._channel = new BroadcastChannel(name)
    this._channel.onmessage = () => this._isStreaming || this._turn.abort()
    const hold = async () => {
      this._hasLock = true
      this._review()
      if (!signal.aborted) await new Promise((release) => signal.addEventListener("abort", release))
    }
    navigator.locks.request(name, { signal }, hold).catch(hold) // a page that may not store anything has no locks
  }

  announceChange(): void {
    if (!this._closed.signal.aborted) this._channel?.postMessage(null)
  }

  private _shouldStream(): boolean {
    return this._hasLock || !document.hidden
  }

  private _review(): void {
    if (this._isStreaming !== this._shouldStream()) this._turn.abort()
  }
}
