import { Message } from "../batch.js"
import { badRequest, checkOptions } from "../errors.js"
import { isRecord } from "../json.js"
import { traceOf } from "./stack_trace.js"

/** The number of the failure of a message that is logged as an error, where retries are unlimited. */
const REPORTED_FAILURE = 10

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

/** What the jobs of one batch share. If one of them succeeds, the others that fail are exempt from splitting. */
export interface BatchOutcome {
  _exemptsFailures: boolean
}

/** A consumer-group message, held by one worker at a time. Ending it does not wait; `jobs.flush()` does. */
export class Job extends Message {
  ended = false
  /** Becomes true when this worker no longer holds the message. Another worker may then have it. */
  lost = false
  /** Whether the worker keeps extending the job's ack deadline. */
  guarded = false
  /** @internal When its ack deadline was last extended. */
  _keptAt = 0
  /** @internal */
  _inTransaction = false
  /** @internal Whether the worker has released it on leaving, although its handler may still run. */
  _isAbandoned = false
  /** @internal How many calls of `run`, and transactions, are under way for it. */
  _guards = 0
  /** @internal How many attempts have failed before this one. */
  _failures = 0
  /** @internal */
  _maxDeliver = 0
  /** @internal */
  _batch: BatchOutcome | null = null
  /** @internal */
  _trace = ""
  /** @internal Whether its handler or transaction has thrown. */
  _hasRaised = false
  /** @internal What the leader is told, until an exception for it has been logged. */
  _outcome: AckKind | null = null
  /** The same as `seq`, except that for a dead letter it is the seq of the message that failed. */
  readonly originalSeq: number
  /**
   * In an exclusive group, the seq of the group's job before this one, whichever worker has had that. It is null for
   * the first job, for one that comes after later ones have finished, for the job after that, and in other groups.
   */
  previousSeq: number | null = null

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
    this.originalSeq = seq
    if (topic.startsWith("$dead.")) this.originalSeq = Number(headers["dead-seq"] ?? seq)
  }

  /** The timestamp of the message `originalSeq`. It is null for a dead letter that has no `dead-time`. */
  get originalTimestamp(): bigint | null {
    if (this.originalSeq === this.seq) return this.timestamp
    const time = this.headers["dead-time"]
    return /^\d+$/.test(time) ? BigInt(time) : null
  }

  /** Acknowledges the job. Inside a transaction this does nothing: the commit acknowledges it. */
  ack(): void {
    if (!this._inTransaction) this._owner.end(this, AckKind.ack) // an early ack would discard its messages
  }
  /** Returns the job to the group unprocessed. This does not count as a failure. */
  release(): void {
    if (isRecord(arguments[0])) checkOptions(arguments[0]) // as a callback, it may get an error
    this._owner.end(this, AckKind.release)
  }
  /** Fails the job, which is redelivered after `delay` seconds: by default 1 s, growing with each failure. */
  fail(reason = "", options: { delay?: number } = {}): void {
    const { delay } = checkOptions(options, "delay")
    if (delay !== undefined && !(delay >= 0 && delay <= 366 * 24 * 3600))
      throw badRequest(`invalid delay: ${delay} seconds`)
    this._owner.end(this, AckKind.fail, clipped(reason), delay === undefined ? null : Math.floor(delay * 1000))
  }
  /** Makes the message a dead letter at once, without retries. */
  reject(reason = ""): void {
    checkOptions(arguments[1])
    this._owner.end(this, AckKind.reject, clipped(reason))
  }

  /**
   * Calls `handle`, then acknowledges the job. If it throws, the job fails. The error is then logged, or inside another
   * `run` or a transaction of this job, thrown again.
   */
  async run(handle: (job: this) => unknown): Promise<void> {
    const isOutermost = !this._guards++
    this.guarded = true
    try {
      await handle(this)
      this.ack()
    } catch (error) {
      this._trace = traceOf(error)
      this._hasRaised = true
      this.fail(error as string)
      if (isOutermost) console.warn("lanyinglog: message %d of %s failed:", this.seq, this.topic, error)
      this._logError(error)
      if (!isOutermost) throw error
    } finally {
      this._guards--
    }
  }

  private _logError(error: unknown): void {
    const outcome = this._outcome
    this._outcome = null
    if (outcome !== AckKind.fail && outcome !== AckKind.reject) return
    const failures = this._failures + 1
    if (outcome === AckKind.reject || (this._maxDeliver && failures >= this._maxDeliver))
      console.error("lanyinglog: message %d of %s becomes a dead letter:", this.seq, this.topic, error)
    else if (!this._maxDeliver && failures === REPORTED_FAILURE)
      console.error("lanyinglog: message %d of %s has failed %d times:", this.seq, this.topic, failures, error)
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
