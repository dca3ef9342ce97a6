/** Repeats calls that an outage has ended. The client waits for the network within a call, so the pauses are short. */
import { type StoreError, asError, isRefusal } from "./errors.js"
import type { Scope } from "./scope.js"

const PAUSE_S = { first: 0.1, max: 1 }

/** Calls `attempt` until it succeeds, it is refused, or `scope` ends. `onError` gets each error before that end. */
export async function keepTrying(
  scope: Scope,
  attempt: () => Promise<unknown>,
  onError: (error: StoreError) => void,
): Promise<void> {
  let pauseS = PAUSE_S.first
  while (!scope.isEnded) {
    const beganAtMs = Date.now()
    try {
      await attempt()
      return
    } catch (thrown) {
      if (scope.isEnded) return
      const error = asError(thrown)
      onError(error)
      if (isRefusal(error)) return
    }
    const hasWaited = Date.now() - beganAtMs > 1000 * PAUSE_S.max
    if (hasWaited) pauseS = PAUSE_S.first
    await scope.sleep(pauseS * (0.5 + Math.random() / 2))
    pauseS = Math.min(2 * pauseS, PAUSE_S.max)
  }
}
