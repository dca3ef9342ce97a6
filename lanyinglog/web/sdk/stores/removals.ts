/**
 * The lines of one room that the user has asked to remove, until the log has deleted them.
 *
 * A line is shown until then, so a page that closes meanwhile has claimed nothing, and nothing needs to be saved. A
 * session keeps its removals while the room is not shown, so that the user still learns of a failure.
 */
import type { Client } from "../client.js"
import type { ConnectionStore } from "./connection.js"
import { type StoreError, asError, isGap, isRefusal, storeError } from "./errors.js"
import type { Line, StoredAt } from "./line.js"
import { LINES_MAX } from "./timeline.js"

const ATTEMPT_S = 30

interface Removal {
  /** Undefined if the line was not sent, for which the removal has failed. */
  readonly at: StoredAt | undefined
  /** Null while the removal is under way. */
  error: StoreError | null
}

export interface RemovalListener {
  onChange(): void
  onDeleted(at: StoredAt): void
}

export class Removals {
  readonly listeners = new Set<RemovalListener>()
  private readonly _byKey = new Map<string, Removal>()

  constructor(private readonly _connection: ConnectionStore) {}

  /** The error of the oldest removal that has failed. */
  get error(): StoreError | null {
    return [...this._byKey.values()].find((removal) => removal.error)?.error ?? null
  }

  /** Returns `line` with the state of its removal. */
  asShown(line: Line): Line {
    const removal = this._byKey.get(line.key)
    if (!removal) return line
    return { ...line, isRemoving: !removal.error, error: line.error ?? removal.error }
  }

  /** Deletes the stored line `key`, unless that is under way. */
  begin(key: string, at: StoredAt): void {
    if (this._byKey.get(key)?.error === null) return
    const removal = { at, error: null }
    this._add(key, removal)
    void this._attempt(key, removal)
  }

  /** Fails the removal of a line that has no seq yet, and may still be stored. */
  refuseUnsent(key: string): void {
    this._add(key, { at: undefined, error: failureOf(storeError("bad_request", "it was not sent yet")) })
  }

  /** Repeats the removals that an outage has ended, and forgets the other failed ones. */
  retry(): void {
    for (const [key, { at, error }] of [...this._byKey]) {
      if (!error) continue
      if (at && !isRefusal(error) && !isGap(error)) this.begin(key, at)
      else this.forget(key)
    }
  }

  forget(key: string): void {
    if (this._byKey.delete(key)) this._announce()
  }

  private _add(key: string, removal: Removal): void {
    this._byKey.set(key, removal)
    if (this._byKey.size > LINES_MAX) this._byKey.delete(this._byKey.keys().next().value!)
    this._announce()
  }

  private async _attempt(key: string, removal: Removal & { at: StoredAt }): Promise<void> {
    try {
      await deleteLine(await this._connection.connecting, removal.at)
    } catch (error) {
      removal.error = failureOf(asError(error))
      this._announce()
      return
    }
    this.forget(key)
    for (const listener of this.listeners) listener.onDeleted(removal.at)
  }

  private _announce(): void {
    for (const listener of this.listeners) listener.onChange()
  }
}

/**
 * Deletes the message `at`. A page may be older than a restore, or than the room's log. The seq may then be that of
 * another line, so the timestamps are compared first.
 */
async function deleteLine(client: Client, { log, topic, seq, timestamp }: StoredAt): Promise<void> {
  const outdated = storeError("bad_request", "the room's log was restored or replaced since the line was loaded")
  const { messages } = await client.history(topic, { limit: 1, before: seq + 1, timeout: ATTEMPT_S })
  if (messages.some((message) => message.seq === seq && message.timestamp !== timestamp)) throw outdated
  const ack = await client.deleteMessage(topic, seq, { timeout: ATTEMPT_S })
  if (ack.log !== log) throw outdated
}

function failureOf({ code = "unavailable", message, outcome = "unknown" }: StoreError): StoreError {
  if (outcome === "definite") return storeError(code, `the line was not removed: ${message}`)
  return storeError(code, `the line may not have been removed: ${message}`, outcome)
}
