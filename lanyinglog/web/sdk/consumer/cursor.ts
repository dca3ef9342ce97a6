/**
 * A subscription's position in the log: what to request from a node, and the checks on what it sends. No I/O.
 *
 * A port of `client/consumer/cursor.py`, which explains the rules; `tests/web` checks that both behave alike. `through`
 * is the last seq consumed. Each push starts where the previous one ended, and a new connection at `through + 1`.
 */
import { type Message, RUN_HEAD_BYTES, badBatch, decodeRun } from "../batch.js"
import { type Frame, crc32c, viewOf } from "../codec.js"
import { LanyingError, badRequest, damaged } from "../errors.js"
import { type Lineage, SEQ_MAX, eraText, parsePlace, rewound, sharedWith } from "../lineage.js"

const ITEM_HEAD_BYTES = 20
/** The most messages and bytes of one `take`, which stops at the run that reaches either. */
const TAKE_MESSAGES = 4_096
const TAKE_BYTES = 1 << 20
/** The largest count in a start such as -50. */
const LAST_MAX = 10_000
/** As `accepted`: the reader takes the messages that remain, whatever has expired. */
export const ANY_EXPIRY = Number.MAX_SAFE_INTEGER

/** A start position: `first`, `new`, a seq, -50 for the last 50 messages, a `place` like `16@3f2a91c0`, or a time. */
export type StartOption = "first" | "new" | number | string | Date
export type Start = { seq: number } | { first: true } | { new: true } | { last: number } | { time: bigint }

interface Item {
  firstSeq: number
  timestamp: bigint
  count: number
  run: Uint8Array
}
export interface Push {
  prev: number
  through: number
  messages: number
  purged: number
  items: Item[]
}

const broken = (message: string) => new LanyingError("continuity", message)

export function parseStart(start: StartOption): [Start, Lineage] {
  if (start === "first") return [{ first: true }, []]
  if (start === "new") return [{ new: true }, []]
  if (start instanceof Date && start.getTime() >= 0) return [{ time: BigInt(start.getTime()) * BigInt(1e6) }, []]
  if (typeof start === "string") return parsePlace(start)
  if (start && Number.isSafeInteger(start) && (start as number) >= -LAST_MAX)
    return [(start as number) > 0 ? { seq: start as number } : { last: -start }, []]
  throw badRequest(`start must be "first", "new", a Date, a place, a seq or -1 to -${LAST_MAX}, not ${start}`)
}

export function readPush({ header, body }: Frame): Push {
  const { prev, through, messages, purged, crc } = header as Record<string, number>
  const items: Item[] = []
  const view = viewOf(body)
  let last = prev
  let heads = 0
  let count = 0
  for (let at = 0; at < body.length;) {
    const runAt = at + ITEM_HEAD_BYTES
    if (runAt + RUN_HEAD_BYTES > body.length) throw damaged()
    const end = runAt + view.getUint32(at + 16, true)
    const item = {
      firstSeq: Number(view.getBigUint64(at, true)),
      timestamp: view.getBigUint64(at + 8, true),
      count: view.getUint32(runAt + 12, true),
      run: body.subarray(runAt, end),
    }
    heads = crc32c(body.subarray(at, runAt), heads)
    const stop = item.firstSeq + item.count - 1
    if (!(item.firstSeq > last || !items.length) || stop <= last || stop > through) throw damaged()
    at = end
    items.push(item)
    last = stop
    count += item.count
  }
  if (heads !== crc || count !== messages || through < prev) throw damaged()
  return { prev, through, messages, purged: purged ?? 0, items }
}

export class Cursor {
  through: number | null = null
  /** Whether `until` came from `"last"` and not from an explicit seq. */
  endsWithLog = false
  /** A time (ns) at which the subscription ends too. It does not return the first message of that time or later. */
  before: bigint | undefined
  /** For the topic of a table: only the changes to keys that begin with this. */
  keyPrefix: string | undefined
  /** The seq up to which retention rules may expire its messages without an error. */
  accepted = 0
  private _lineage: Lineage | null
  private _since: bigint | null
  private _begun = false
  private readonly _dense: boolean
  private _pushedThrough = 0
  private _purged = 0
  private _pushes: Push[] = []

  constructor(
    readonly filters: string[],
    private _first: Start,
    public until: number | null = null,
    lineage: Lineage = [],
  ) {
    this._lineage = lineage.length ? lineage : null
    this._since = "time" in _first ? _first.time : null
    this._dense = filters.includes(">")
  }

  get isDone(): boolean {
    return this.until !== null && this.through! >= this.until
  }
  get lineage(): Lineage {
    return this._lineage ?? []
  }
  get start(): Start {
    return this.through === null ? this._first : { seq: this.through + 1 }
  }
  /** Formats `seq` with the log's era, which reveals a later restore. */
  placeOf(seq: number): string {
    return this._lineage?.length ? `${seq}@${eraText(this._lineage)}` : String(seq)
  }

  /** Handles `trimmed` at the start: restarts from the oldest message, if that is allowed, and returns true. */
  restartAtOldest(): boolean {
    if (this._begun || !("first" in this._first || "last" in this._first)) return false
    this.through = null
    return true
  }
  /** Starts at `seq`, after the leader has resolved "new" or the user was notified of trimmed messages. */
  beginAt(seq: number): void {
    this.through = null
    this._first = { seq }
  }

  /** Counts the log before the start as read. So a restore is noticed, even if that log had no era yet. */
  markBegun(): void {
    this._lineage = this.lineage
    this._begun = true
  }

  /** Checks the next node's eras. Returns false if it lags too far to tell. Throws `rewound` once after a restore. */
  joins(lineage: Lineage): boolean {
    // A node reports no eras if its log has none, or if it has just lost its disk. Only what was read counts.
    const known = this._lineage?.length || this._begun ? this._lineage : null
    const shared = sharedWith(known, lineage)
    if (shared === null) return false
    this._lineage = lineage.length ? lineage : (this._lineage ?? [])
    this._limitAccepted(shared)
    if (this.endsWithLog) this.until = Math.min(this.until!, shared) // a restored log lacks the later messages
    const start = this.start
    const read = "seq" in start ? start.seq - 1 : 0
    if (shared !== SEQ_MAX && shared < read) {
      this.rewind(shared)
      throw rewound(read, shared)
    }
    return true
  }

  /** Moves back to just after the seq `shared`. */
  rewind(shared: number): void {
    this._limitAccepted(shared)
    if (this.endsWithLog) this.until = Math.min(this.until!, shared)
    if (this.through === null) this._first = { seq: shared + 1 }
    else this.through = shared
    this._pushes = []
  }

  /** Withdraws the acceptance of seqs after `shared`, which a restore has given to other messages. */
  private _limitAccepted(shared: number): void {
    if (this.accepted !== ANY_EXPIRY) this.accepted = Math.min(this.accepted, shared)
  }

  subscribed(nextSeq: number, isTrimmed = false, lastSeq = 0): void {
    this._pushes = []
    const start = this.start
    if ("seq" in start) {
      if (nextSeq < start.seq) throw broken(`the node begins at seq ${nextSeq}`)
      if (nextSeq > start.seq) {
        const gone = `messages ${start.seq} to ${nextSeq - 1} are no longer retained`
        throw new LanyingError("trimmed", gone, "definite", String(nextSeq))
      }
    } else if (isTrimmed && "time" in start) {
      const gone = `some messages since the start time are no longer retained: its topics begin at ${nextSeq}`
      throw new LanyingError("trimmed", gone, "definite", String(nextSeq))
    } else if ("first" in start || "last" in start) this.accepted = Math.max(this.accepted, lastSeq)
    this.through = this._pushedThrough = nextSeq - 1
    this._purged = 0
  }

  pushed(push: Push): void {
    if (push.prev !== this._pushedThrough)
      throw broken(`a push continues after seq ${push.prev}, not ${this._pushedThrough}`)
    if (this._dense) this._checkDense(push)
    this._begun = true
    this._pushedThrough = push.through
    this._pushes.push(push)
  }

  /**
   * Throws unless each seq of `push` is there, or is announced as purged. It applies if the filter matches everything.
   */
  private _checkDense(push: Push): void {
    let last = push.prev
    this._purged += push.purged
    const skip = (to: number) => {
      this._purged -= Math.max(0, to - last)
      if (this._purged < 0) throw broken(`seq ${last + 1} to ${to} are missing`)
    }
    for (const item of push.items) {
      skip(item.firstSeq - 1)
      last = item.firstSeq + item.count - 1
    }
    skip(push.through)
  }

  /** Returns the next buffered messages, if any. Throws `bad_batch`, and the cursor then stays before that run. */
  take(): Message[] {
    let taken: Message[] = []
    let size = 0
    const before = this.through ?? 0
    while (this._pushes.length && !this.isDone && taken.length < TAKE_MESSAGES && size < TAKE_BYTES) {
      const { items, through } = this._pushes[0]
      const item = items[0]
      if (item) {
        let wanted: Message[]
        try {
          wanted = this._wanted(item)
        } catch (error) {
          if (taken.length) break // return the good messages first, and meet the damaged run again
          this._pushes = []
          throw error
        }
        if (wanted.length) {
          taken = taken.length ? taken.concat(wanted) : wanted
          size += Math.max(item.run.length, viewOf(item.run).getUint32(16, true)) // decompressed
        }
        items.shift()
        this.through = item.firstSeq + item.count - 1
      }
      if (!items.length) {
        this.through = through
        this._pushes.shift()
      }
    }
    // Later messages were not returned, so a new subscription must begin there.
    if (this.until !== null && before <= this.until && this.until < this.through!) this.through = this.until
    return taken
  }

  private _wanted(item: Item): Message[] {
    const through = this.through!
    const inTime = this.before === undefined ? item.count : Number(this.before - item.timestamp)
    if (inTime < item.count)
      this.until = Math.min(this.until!, Math.max(through, item.firstSeq + Math.max(0, inTime) - 1))
    const tooOld = this._since === null || this._since <= item.timestamp ? 0 : Number(this._since - item.timestamp)
    if (tooOld >= item.count || (this.until !== null && item.firstSeq > this.until)) return []
    let messages: Message[]
    try {
      messages = decodeRun(item.run, item.firstSeq, item.timestamp)
    } catch {
      throw badBatch(`messages ${item.firstSeq} to ${item.firstSeq + item.count - 1} can't be read`)
    }
    this._since = null
    const skip = Math.max(tooOld, through + 1 - item.firstSeq, 0)
    const stop = this.until === null ? item.count : Math.max(skip, this.until + 1 - item.firstSeq)
    return skip || stop < item.count ? messages.slice(skip, stop) : messages
  }
}
