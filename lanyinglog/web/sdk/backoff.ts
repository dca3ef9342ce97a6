/** Pauses between retries. They end early when the browser is online or visible again. */
export const BACKOFF_S = { first: 0.02, urgent: 1, web: 30 }

/** Ends every `sleep` early. */
export const wake = () => sleepers.forEach((resume) => resume(true))
const sleepers = new Set<(early: boolean) => void>()

/** Resolves to true if `wake` ended it. */
export function sleep(seconds: number): Promise<boolean> {
  return new Promise((resolve) => {
    const resume = (early: boolean) => {
      clearTimeout(timer)
      sleepers.delete(resume)
      resolve(early)
    }
    const timer = setTimeout(resume, 1000 * seconds)
    sleepers.add(resume)
  })
}

/**
 * For a call on something that is closed. A caller that retries at once would otherwise never let timers and events
 * run, and freeze its page.
 */
export const nextTurn = () => new Promise((resolve) => setTimeout(resolve))

/** Exponential backoff with jitter, so that clients do not retry in step. */
export class Backoff {
  private _next = BACKOFF_S.first
  constructor(private readonly _maxS: number) {}

  wait(): Promise<boolean> {
    const pause = this._next * (0.5 + Math.random() / 2)
    this._next = Math.min(2 * this._next, this._maxS)
    return sleep(pause)
  }
  reset(): void {
    this._next = BACKOFF_S.first
  }
}
