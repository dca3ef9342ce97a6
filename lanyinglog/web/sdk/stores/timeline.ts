/** The newest stored lines of a room, without a gap and without the deleted ones. No I/O. */
import type { HistoryPage, Message } from "../client.js"
import { type Line, NAME_HEADER, type StoredAt, keyOf, lineOfMessage, storedAt } from "./line.js"

/** Begins the topics of deletions. It copies the client's constant, because the stores import only its types. */
export const DELETED_PREFIX = "$sys.deleted."
/** How many new lines fit before the oldest ones are dropped. */
const NEW_LINES_MAX = 1_000
/** The most lines that are kept when the user scrolls back. */
export const LINES_MAX = 10_000
const UNREAD_MAX = 100

interface Entry extends StoredAt {
  readonly line: Line
}

/** What a deletion names. The topic counts, because the log takes any topic with the seq of a message that is gone. */
type Target = Omit<StoredAt, "timestamp">

const idOf = ({ log, topic, seq }: Target) => `${log} ${topic} ${seq}`

/** Removes the oldest of `remembered` if it has too many. */
function limit(remembered: Set<string> | Map<string, unknown>): void {
  if (remembered.size > LINES_MAX) remembered.delete(remembered.keys().next().value!)
}

export class Timeline {
  /** The position to pass as `before` to `history`, for the lines before these. It is null if there are none. */
  before: string | number | null = null
  private _entries: Entry[] = []
  private readonly _byKey = new Map<string, Entry>()
  private _capacity = NEW_LINES_MAX
  /** The ids of the latest deleted messages. A page of older lines, or an ack, may be under way with one of them. */
  private readonly _deleted = new Set<string>()
  /** The latest lines that have arrived and were deleted, by key. The queue may not have noticed their arrival yet. */
  private readonly _dropped = new Map<string, StoredAt>()
  /** The seq at which the subscription has begun. */
  private _startSeq = 0
  /** The timestamp of the newest line or deletion that has arrived. */
  private _newest: bigint | undefined

  /** Takes the newest page of history, and its `next`, which is like `16@3f2a91c0` or `chat:16@3f2a91c0`. */
  begin(page: HistoryPage): void {
    this._startSeq = Number(/(?:^|:)(\d+)/.exec(page.next)?.[1] ?? 0)
    this._newest = page.messages[page.messages.length - 1]?.timestamp
    this.prepend(page)
  }

  get lines(): Line[] {
    return this._entries.map((entry) => entry.line)
  }

  /** How many older lines may be loaded. */
  get olderLinesMax(): number {
    if (this.before === null) return 0
    return LINES_MAX - this._entries.length
  }

  /** Where the line `key` was stored, if it has arrived. It may have been deleted since. */
  find(key: string): StoredAt | undefined {
    const entry = this._byKey.get(key)
    if (entry) return storedAt(entry)
    return this._dropped.get(key)
  }

  /** Whether the message `at` is yet to arrive. One that was deleted before it could be read never does. */
  awaits(at: StoredAt): boolean {
    if (at.seq < this._startSeq || this._deleted.has(idOf(at))) return false
    return this._newest === undefined || at.timestamp > this._newest
  }

  /** Raises the limit, so that the next new lines do not push out the older ones that the user asks for. */
  makeRoom(): void {
    this._capacity = Math.min(this._entries.length + NEW_LINES_MAX, LINES_MAX)
  }

  /** Adds a page of older lines. Returns whether any of them is not deleted. */
  prepend(page: HistoryPage): boolean {
    const messages = page.messages.filter((message) => !this._deleted.has(idOf(message)))
    this._entries = [...messages.map((message) => this._register(message)), ...this._entries]
    this.before = page.more ? page.before : null
    this._trim()
    return messages.length > 0
  }

  /** Applies new lines and deletions. Returns the keys of the lines that it has dropped. */
  append(messages: Message[]): string[] {
    const dropped = []
    for (const message of messages) {
      const { log, topic, text, timestamp } = message
      this._newest = timestamp
      if (topic.startsWith(DELETED_PREFIX)) {
        const key = this.delete({ log, topic: topic.slice(DELETED_PREFIX.length), seq: Number(text) })
        if (key) dropped.push(key)
      } else if (!this._deleted.has(idOf(message))) this._entries.push(this._register(message))
    }
    this._trim()
    return dropped
  }

  /** Drops the line of the message `target`, even if it arrives later. Returns its key if it was here. */
  delete(target: Target): string | undefined {
    this._deleted.add(idOf(target))
    limit(this._deleted)
    const index = this._entries.findIndex((entry) => entry.seq === target.seq && idOf(entry) === idOf(target))
    if (index < 0) return
    const [entry] = this._entries.splice(index, 1)
    const { key } = entry.line
    this._byKey.delete(key)
    this._dropped.set(key, storedAt(entry))
    limit(this._dropped)
    return key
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
    const { topic, headers, timestamp } = message
    let key = keyOf(topic, headers[NAME_HEADER])
    // Other programs send no name, or may send one twice.
    if (!headers[NAME_HEADER] || this._byKey.has(key)) key = String(timestamp)
    const entry = { ...storedAt(message), line: lineOfMessage(message, key) }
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
