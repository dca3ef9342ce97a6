/**
 * The pauses between all retries, and the one rule that ends them.
 *
 * When a page or app resumes, because it is online or visible again or has called `client.wake()`, every pause ends. A
 * new network may work only some seconds later, so pauses then stay short for `RECOVERY_S`, before they grow again.
 */
import { now } from "../platform/platform.js"
import type { Signal } from "../platform/types.js"

export const BACKOFF_S = { first: 0.02, urgent: 1, web: 30 }
const RECOVERY_S = 10

export let resumedAt = -Infinity
let newNetworkAt = -Infinity
const sleepers = new Map<() => void, Signal | undefined>()

export function resetBackoffs(isNetworkNew = true): void {
  resumedAt = now()
  if (isNetworkNew) newNetworkAt = resumedAt
  for (const end of sleepers.keys()) end()
}

/** Ends each `sleep` that has no signal, so that its caller notices what has been closed. */
export function wake(): void {
  for (const [end, signal] of sleepers) if (!signal) end()
}

/** Sets a timer that does not keep a Node.js process alive. */
export function setBackgroundTimer(work: () => void, ms: number): ReturnType<typeof setTimeout> {
  const timer = setTimeout(work, ms)
  ;(timer as { unref?(): void }).unref?.()
  return timer
}

/** Waits for `seconds`. It ends early on `signal`, and when the page resumes. */
export function sleep(
  seconds: number,
  signal?: Signal,
  setTimer: typeof setBackgroundTimer = setTimeout,
): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer)
      sleepers.delete(end)
      signal?.removeEventListener("abort", end)
      resolve()
    }
    const timer = setTimer(end, signal?.aborted ? 0 : 1000 * seconds)
    sleepers.set(end, signal)
    signal?.addEventListener("abort", end)
  })
}

export const longestPauseS = () => Math.max(BACKOFF_S.urgent, now() - newNetworkAt - RECOVERY_S)

/** Waits before a retry for up to `seconds`, with jitter, so that clients do not retry in step. */
export function pause(seconds: number, signal?: Signal): Promise<void> {
  return sleep(Math.min(seconds, longestPauseS()) * (0.5 + Math.random() / 2), signal)
}

/**
 * Waits for the next turn of the event loop, before a call on something that is closed fails. A caller that retries at
 * once would otherwise never let timers and events run, and freeze its page.
 */
export const nextTurn = () => new Promise((resolve) => setTimeout(resolve))

/** Waits between retries, twice as long each time, up to `_maxS`. */
export class Backoff {
  private _next = BACKOFF_S.first
  constructor(private readonly _maxS: number) {}

  wait(signal?: Signal, leftS = Infinity): Promise<void> {
    const seconds = Math.min(this._next, leftS)
    this._next = Math.min(2 * this._next, this._maxS)
    return pause(seconds, signal)
  }
  reset(): void {
    this._next = BACKOFF_S.first
  }
}
