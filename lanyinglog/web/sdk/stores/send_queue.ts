/**
 * One user's unsent lines of one room, as this tab knows them. It does not touch the network.
 *
 * 1. An attempt is saved before it begins, and withdrawn only if it has had no effect.
 * 2. A stopped line has failed if no attempt is left in any tab. Otherwise it is unknown.
 * 3. If either of these can't be saved, the line leaves the storage, so that no later page takes it for new.
 */
import { type StoreError, asError, storeError } from "./errors.js"
import { type Line, type LineStatus, type StoredAt, keyOf, newName } from "./line.js"
import type { SavedLine, SavedLines } from "./saved_lines.js"
import { escapeUser } from "./users.js"

export const UNSENT_LINES_MAX = 100

export interface QueuedLine extends SavedLine {
  /** This tab's earliest attempt that may have stored it, or `Infinity`. */
  ownAttemptAtMs: number
  /**
   * Where the line is kept. `removed` means that someone else has taken it out of the storage: it may be sent, or
   * discarded.
   */
  place: "memory" | "storage" | "removed"
  readonly isTypedHere: boolean
  lastError: StoreError | null
}

export interface QueueListener {
  onChange(): void
  /** Called when `line` has left the queue, because the log has stored it. */
  onSent(line: Line, at: StoredAt): void
}

/** When the earliest attempt began that may have stored `line`, or `Infinity`. */
export function firstAttemptAtMs(line: QueuedLine): number {
  return Math.min(line.ownAttemptAtMs, line.othersAttemptAtMs)
}

function statusOf(line: QueuedLine): LineStatus {
  if (!line.stoppedBy) return "pending"
  if (line.stoppedBy.outcome === "unknown" || line.place === "removed") return "unknown"
  if (firstAttemptAtMs(line) < Infinity) return "unknown"
  return "failed"
}

export class SendQueue {
  /** The topic to which the user writes. */
  readonly topic: string
  readonly listeners = new Set<QueueListener>()
  private readonly _lines = new Map<string, QueuedLine>()
  /** The names of finished lines that the storage has failed to remove. */
  private readonly _leftovers = new Set<string>()
  private _storageError: StoreError | null = null

  constructor(
    readonly user: string,
    room: string,
    private readonly _saved: SavedLines | undefined,
  ) {
    this.topic = `${room}.${escapeUser(user)}`
  }

  get error(): StoreError | null {
    if (this._lines.size < UNSENT_LINES_MAX) return this._storageError
    return storeError("too_many_lines", `${UNSENT_LINES_MAX} lines are not sent yet`)
  }

  get lines(): Line[] {
    return this._inOrder().map((line) => this._asShown(line))
  }

  /** The line to send next. */
  get head(): QueuedLine | undefined {
    return this._inOrder().find((line) => !line.stoppedBy)
  }

  /** Queues a new line, and saves it. Returns false if the queue is full. */
  add(text: string): boolean {
    this.sync()
    if (this._lines.size >= UNSENT_LINES_MAX) return false
    const line: QueuedLine = {
      name: newName(),
      text,
      order: (this._inOrder().pop()?.order ?? 0) + 1,
      typedAtMs: Date.now(),
      ownAttemptAtMs: Infinity,
      othersAttemptAtMs: Infinity,
      stoppedBy: null,
      place: "memory",
      isTypedHere: true,
      lastError: null,
    }
    // Another tab would send a saved line ahead of one that only this tab knows.
    const followsUnsaved = this._inOrder().some((earlier) => earlier.place === "memory" && !earlier.stoppedBy)
    this._lines.set(line.name, line)
    if (!followsUnsaved && this._tryStorage((saved) => saved.add(line))) line.place = "storage"
    return true
  }

  /** Takes over what other tabs and earlier pages have saved. */
  sync(): void {
    this._tryStorage((saved) => this._merge(saved.load()))
    this._announce()
  }

  private _merge(saved: Map<string, SavedLine>): void {
    for (const line of this._lines.values()) {
      if (line.place !== "storage" || saved.has(line.name)) continue
      const isAwaited = line.isTypedHere || this.listeners.size > 0
      if (isAwaited && !line.stoppedBy) line.place = "removed"
      else this._lines.delete(line.name)
    }
    for (const [name, found] of saved) {
      const line = this._lines.get(name)
      if (line) {
        line.othersAttemptAtMs = found.othersAttemptAtMs
        line.stoppedBy ??= found.stoppedBy
      } else if (!this._leftovers.has(name)) {
        this._lines.set(name, {
          ...found,
          ownAttemptAtMs: Infinity,
          place: "storage",
          isTypedHere: false,
          lastError: null,
        })
      }
    }
  }

  /**
   * Records that an attempt to send `line` begins. Returns a function that withdraws this attempt, and leaves earlier
   * ones.
   */
  beginAttempt(line: QueuedLine): () => void {
    if (line.ownAttemptAtMs < Infinity) return () => {}
    line.ownAttemptAtMs = Date.now()
    this._record(line, (saved) => saved.addAttempt(line, line.ownAttemptAtMs))
    return () => {
      line.ownAttemptAtMs = Infinity
      this._tryStorage((saved) => saved.removeAttempt(line.name))
    }
  }

  noteOutage(line: QueuedLine, error: StoreError): void {
    line.lastError = error
    this._announce()
  }

  /** Stops `line` with `error`, so that no tab sends it again. */
  stop(line: QueuedLine, error: StoreError): void {
    this.sync()
    if (!this._lines.has(line.name)) return
    line.stoppedBy = error
    this._record(line, (saved) => saved.stop(line.name, error))
  }

  /** Removes the line with this `key`, whatever its status was, and reports it as sent, because the log has it. */
  confirm(key: string, at: StoredAt): void {
    const line = this._find(key)
    if (!line) return
    this._remove(line)
    const sent: Line = { ...this._asShown(line), status: "sent", error: null }
    for (const listener of this.listeners) listener.onSent(sent, at)
  }

  /** Removes the failed or unknown line with this `key`. It leaves a pending line, which some tab may be sending. */
  discard(key: string): void {
    const line = this._find(key)
    if (line?.stoppedBy) this._remove(line)
  }

  private _find(key: string): QueuedLine | undefined {
    return [...this._lines.values()].find((line) => keyOf(this.topic, line.name) === key)
  }

  private _remove(line: QueuedLine): void {
    this._lines.delete(line.name)
    this._unsave(line)
    if (!this._lines.size) this._storageError = null
    this._announce()
  }

  private _record(line: QueuedLine, write: (saved: SavedLines) => void): void {
    if (line.place === "storage" && !this._tryStorage(write)) this._unsave(line)
  }

  private _unsave(line: QueuedLine): void {
    if (line.place === "memory") return
    line.place = "memory"
    if (!this._tryStorage((saved) => saved.remove(line.name))) this._leftovers.add(line.name)
  }

  /**
   * Calls `use` with the storage, and records its error. Returns whether there is a storage, and `use` has succeeded.
   */
  private _tryStorage(use: (saved: SavedLines) => void): boolean {
    if (!this._saved) return false
    try {
      use(this._saved)
      return true
    } catch (error) {
      this._storageError = storeError("not_saved", `unsent lines may not survive a reload: ${asError(error).message}`)
      return false
    }
  }

  private _inOrder(): QueuedLine[] {
    return [...this._lines.values()].sort(
      (line, other) => line.order - other.order || (line.name < other.name ? -1 : 1),
    )
  }

  private _asShown(line: QueuedLine): Line {
    return {
      key: keyOf(this.topic, line.name),
      author: this.user,
      text: line.text,
      time: new Date(line.typedAtMs),
      status: statusOf(line),
      isRemoving: false,
      error: line.stoppedBy ?? line.lastError,
    }
  }

  private _announce(): void {
    for (const listener of this.listeners) listener.onChange()
  }
}
