/** The newest stored lines of a room, without a gap. No I/O. */
import type { HistoryPage, Message } from "../client.js"
import { type Line, NAME_HEADER, keyOf, lineOfMessage } from "./line.js"

/** How many new lines fit before the oldest ones are dropped. */
const NEW_LINES_MAX = 1_000
/** The most lines that are kept when the user scrolls back. */
const LINES_MAX = 10_000
const UNREAD_MAX = 100

interface Entry {
  readonly line: Line
  readonly seq: number
  readonly timestamp: bigint
}

export class Timeline {
  /** The position to pass as `before` to `history`, for the lines before these. It is null if there are none. */
  before: string | number | null = null
  private _entries: Entry[] = []
  private readonly _byKey = new Map<string, Entry>()
  private _capacity = NEW_LINES_MAX

  get lines(): Line[] {
    return this._entries.map((entry) => entry.line)
  }

  /** How many older lines may be loaded. */
  get olderLinesMax(): number {
    if (this.before === null) return 0
    return LINES_MAX - this._entries.length
  }

  timestampOf(key: string): bigint | undefined {
    return this._byKey.get(key)?.timestamp
  }

  hasReached(timestamp: bigint): boolean {
    return this._entries.length > 0 && this._entries[this._entries.length - 1].timestamp >= timestamp
  }

  /** Raises the limit, so that the next new lines do not push out the older ones that the user asks for. */
  makeRoom(): void {
    this._capacity = Math.min(this._entries.length + NEW_LINES_MAX, LINES_MAX)
  }

  prepend(page: HistoryPage): void {
    this._entries = [...page.messages.map((message) => this._register(message)), ...this._entries]
    this.before = page.more ? page.before : null
    this._trim()
  }

  append(messages: Message[]): void {
    for (const message of messages) this._entries.push(this._register(message))
    this._trim()
  }

  countUnread(user: string, mark: bigint): number {
    const unread = this._entries.filter((entry) => entry.timestamp > mark && entry.line.author !== user)
    return Math.min(unread.length, UNREAD_MAX)
  }

  /** Whether older lines could raise `countUnread`. */
  lacksUnread(user: string, mark: bigint): boolean {
    if (this.before === null || this._entries.length >= NEW_LINES_MAX) return false
    if (this._entries.length && this._entries[0].timestamp <= mark) return false
    return this.countUnread(user, mark) < UNREAD_MAX
  }

  private _register(message: Message): Entry {
    const { topic, headers, seq, timestamp } = message
    let key = keyOf(topic, headers[NAME_HEADER])
    // Other programs send no name, or may send one twice.
    if (!headers[NAME_HEADER] || this._byKey.has(key)) key = String(timestamp)
    const entry = { line: lineOfMessage(message, key), seq, timestamp }
    this._byKey.set(key, entry)
    return entry
  }

  private _trim(): void {
    const excess = this._entries.length - this._capacity
    if (excess <= 0) return
    for (const { line } of this._entries.splice(0, excess)) this._byKey.delete(line.key)
    this.before = this._entries[0].seq
  }
}
