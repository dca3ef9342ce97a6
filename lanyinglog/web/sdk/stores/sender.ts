/**
 * Sends the lines of one queue, one at a time, each under its name.
 *
 * Tabs need no lock, and a frozen one holds up no other. Each sends the same lines in the same order, and the log
 * stores a name once. A busy log forgets names early, and a device's clock may be wrong. So a line that may be stored is
 * first sought in the history of its topic, which depends on neither.
 */
import type { Client, HistoryPage } from "../client.js"
import { asError, isRefusal, storeError } from "./errors.js"
import { NAME_HEADER, keyOf, storedAt } from "./line.js"
import { keepTrying } from "./retries.js"
import type { Scope } from "./scope.js"
import { type QueuedLine, type SendQueue, firstAttemptAtMs } from "./send_queue.js"

/** The week for which the log remembers a name, less a day for the error of clocks. */
const NAME_LIFE_MS = 6 * 24 * 3600 * 1000
const ATTEMPT_S = 30
/** How many of the user's newest lines are searched. */
const SEARCHED_LINES = 100
/** How long another tab has for its line, before this one opens a connection for it. */
const OTHER_TAB_S = 1

/**
 * Whether the log may have forgotten a name that was sent at `atMs`. A clock that has stepped far back says as little
 * about the age as one that has stepped forward.
 */
const isTooOld = (atMs: number) => Math.abs(Date.now() - atMs) > NAME_LIFE_MS

export class Sender {
  private _isSending = false
  private _isScheduled = false
  private _publishing: QueuedLine | undefined

  constructor(
    private readonly _queue: SendQueue,
    private readonly _client: Client,
    private readonly _scope: Scope,
  ) {}

  /** Whether the client is retrying a name that may be forgotten. Its timeout stands still while a device sleeps. */
  get isOverdue(): boolean {
    return !!this._publishing && isTooOld(firstAttemptAtMs(this._publishing))
  }

  /** Sends until no line is pending. */
  async drain(): Promise<void> {
    if (this._isSending) return
    this._isSending = true
    while (this._queue.head && !this._scope.isEnded) {
      const line = this._queue.head
      await keepTrying(
        this._scope,
        () => this._attempt(line),
        (error) => {
          if (isRefusal(error)) this._queue.stop(line, error)
          else this._queue.noteOutage(line, error)
        },
      )
    }
    this._isSending = false
  }

  async drainAfterOtherTab(): Promise<void> {
    if (this._isScheduled) return
    this._isScheduled = true
    await this._scope.sleep(OTHER_TAB_S)
    this._isScheduled = false
    await this.drain()
  }

  private async _attempt(line: QueuedLine): Promise<void> {
    if (!this._isNext(line)) return
    if (line.place === "removed") return this._resolveRemoved(line)
    if (firstAttemptAtMs(line) < Infinity) return this._resend(line)
    return this._publish(line)
  }

  private _isNext(line: QueuedLine): boolean {
    this._queue.sync()
    return this._queue.head === line && !this._scope.isEnded
  }

  private async _resend(line: QueuedLine): Promise<void> {
    const attemptAtMs = firstAttemptAtMs(line)
    const searchedSinceMs = await this._confirmFromHistory(line)
    if (!this._isNext(line) || line.place === "removed") return
    if (isTooOld(attemptAtMs) || attemptAtMs < searchedSinceMs)
      this._giveUp(line, "the log may have forgotten its name")
    else await this._publish(line)
  }

  /**
   * Seeks a line that was removed from the storage in the history, and gives it up if it is not there. It is never
   * resent, because the user may have seen it fail in another tab, and typed it again.
   */
  private async _resolveRemoved(line: QueuedLine): Promise<void> {
    await this._confirmFromHistory(line)
    if (!this._isNext(line)) return
    await this._scope.sleep(OTHER_TAB_S) // this tab's node may lag behind that of the other
    if (this._isNext(line)) await this._confirmFromHistory(line)
    if (this._isNext(line)) this._giveUp(line, "it was removed from the storage")
  }

  private _giveUp(line: QueuedLine, why: string): void {
    this._queue.stop(line, storeError("outcome_unknown", `the line is not sent again, because ${why}`, "unknown"))
  }

  private async _publish(line: QueuedLine): Promise<void> {
    const { topic } = this._queue
    const headers = { [NAME_HEADER]: line.name }
    const options = { identifiedBy: [], timeout: ATTEMPT_S } // a later release may encode the same line differently
    const withdrawAttempt = this._queue.beginAttempt(line)
    this._publishing = line
    try {
      const [ack] = await this._client.publishOnce(line.name, [[topic, line.text, { headers }]], options)
      this._queue.confirm(keyOf(topic, line.name), storedAt({ ...ack, topic }))
    } catch (error) {
      if (asError(error).outcome === "definite") withdrawAttempt()
      throw error
    } finally {
      this._publishing = undefined
    }
  }

  /** Confirms `line` if it is among the user's newest. Returns the time before which it may yet be, if any. */
  private async _confirmFromHistory(line: QueuedLine): Promise<number> {
    const { topic } = this._queue
    let before: string | null = null
    let limit = SEARCHED_LINES
    for (;;) {
      const page: HistoryPage = await this._client.history(topic, { limit, before })
      const stored = page.messages.find((message) => message.headers[NAME_HEADER] === line.name)
      if (stored) this._queue.confirm(keyOf(topic, line.name), storedAt(stored))
      if (stored || !page.more) return -Infinity
      limit -= page.messages.length
      if (!limit) return page.messages[0].time.getTime()
      before = page.before
    }
  }
}
