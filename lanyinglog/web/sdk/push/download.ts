/** Downloads the push code, and retries that as a request would be retried. */
import { BACKOFF_S, Backoff } from "../network/backoff.js"
import { warnOnce } from "../errors.js"
import { importAgain, now } from "../platform/platform.js"
import type { Signal } from "../platform/types.js"
import type * as Bundle from "./bundle.js"

/** The download that is under way or done, which concurrent calls share. */
let download: Promise<typeof Bundle> | undefined

/** Loads the push code, with retries. Throws the browser's last error after `timeout`, or when `signal` is aborted. */
export async function loadPushCode(timeout: number, signal: Signal): Promise<typeof Bundle> {
  const deadline = now() + timeout
  for (const backoff = new Backoff(BACKOFF_S.web); ; await backoff.wait(signal, deadline - now())) {
    try {
      return await (download ??= import("./bundle.js").catch(importAgain))
    } catch (error) {
      download = undefined
      const { name, message } = error as Error
      const isOfNetwork = name === "TypeError" || name === "ChunkLoadError" // the second is webpack's
      if (!isOfNetwork || signal.aborted || now() >= deadline) throw error
      warnOnce(message) // a file that is missing looks the same, and an inbox would wait for it in silence
    }
  }
}
