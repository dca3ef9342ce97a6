/**
 * What the push code needs of its client.
 *
 * The two are separate downloads, so a page may get them from different releases while its cluster is upgraded. Neither
 * may therefore drop or change what the other uses, or rely on a member that an earlier release lacks.
 */
import { pause, resetBackoffs, sleep } from "../network/backoff.js"
import type { Servers } from "../network/discovery.js"
import { onResume } from "../platform/platform.js"
import type { Signal } from "../platform/types.js"

export interface PushContext {
  servers: Pick<Servers, "addresses" | "link" | "noteFailure" | "tokens"> & Partial<Pick<Servers, "noteRefusal">>
  timeout: number
  /** Aborted when the client is closed. */
  signal: Signal
  /**
   * The client's own `pause` and `sleep`, from `network/backoff.ts`. The copies in the push code do not hear of
   * `client.wake()`.
   */
  pause?(seconds: number, signal: Signal): Promise<void>
  sleep?(seconds: number, signal: Signal): Promise<void>
}

export function withPauses(context: PushContext): Required<PushContext> {
  if (!context.pause) context.signal.addEventListener("abort", onResume(resetBackoffs))
  return { pause, sleep, ...context }
}
