import { Message } from "./batch.js"
import { badRequest } from "./errors.js"

export const enum AckKind {
  ack = 1,
  release,
  extend,
  fail,
  reject,
}
export interface Transit {
  leftAt: number
  arrivedAt: number
}

/** A consumer-group message, held by one worker at a time. Ending it does not wait; `jobs.flush()` does. */
export class Job extends Message {
  ended = false
  /** Becomes true when this worker no longer holds the message. Another worker may then have it. */
  lost = false
  /** The ack deadline is extended while this is true. */
  guarded = false
  /** @internal When its ack deadline was last extended. */
  _keptAt = 0
  /** @internal */
  _inTransaction = false

  /** @internal */
  constructor(
    private readonly _owner: { end(job: Job, kind: number, reason?: string, delayMs?: number | null): void },
    { topic, key, headers, payload }: Message,
    seq: number,
    timestamp: bigint,
    /** How many times the message was delivered. */
    readonly deliveries: number,
    readonly lane: number | null,
    /** @internal */
    readonly _transit: Transit,
  ) {
    // A dead letter that is delivered again has its old topic in a header.
    super(
      seq,
      topic.startsWith("$dead.") ? (headers["dead-topic"] ?? topic) : topic,
      key,
      headers,
      payload,
      timestamp,
      0,
    )
  }

  /** Acknowledges the job. Inside a transaction this does nothing: the commit acknowledges it. */
  ack(): void {
    if (!this._inTransaction) this._owner.end(this, AckKind.ack) // an early ack would discard its messages
  }
  /** Returns the job to the group unprocessed. This does not count as a failure. */
  release(): void {
    this._owner.end(this, AckKind.release)
  }
  /** Fails the job, which is redelivered after `delay` seconds: by default 1 s, growing with each failure. */
  fail(reason = "", { delay }: { delay?: number } = {}): void {
    if (delay !== undefined && !(delay >= 0 && delay <= 366 * 24 * 3600))
      throw badRequest(`invalid delay: ${delay} seconds`)
    this._owner.end(this, AckKind.fail, clipped(reason), delay === undefined ? null : Math.floor(delay * 1000))
  }
  /** Makes the message a dead letter at once, without retries. */
  reject(reason = ""): void {
    this._owner.end(this, AckKind.reject, clipped(reason))
  }

  /** Calls `handle`, then acknowledges the job. If it throws, the error is logged and the job fails. */
  async run(handle: (job: this) => unknown): Promise<void> {
    this.guarded = true
    try {
      await handle(this)
      this.ack()
    } catch (error) {
      this.fail(error as string)
      console.warn("lanyinglog: message %d of %s failed:", this.seq, this.topic, error)
    }
  }
}

/** Cuts `reason` to 1,024 bytes, at four per character. A thrown value may have no string form. */
function clipped(reason: unknown): string {
  try {
    return String(reason).slice(0, 256)
  } catch {
    return typeof reason
  }
}
