/**
 * A room's lines as its user sees them: those from the log, then the user's own that are acknowledged and have not
 * come back yet, and then the unsent ones. A snapshot has each line in only one of these parts.
 *
 * One subscription brings the lines and their deletions in the log's order, so a device that was offline misses neither.
 */
import type { Client } from "../client.js"
import type { ConnectionStore } from "./connection.js"
import { type StoreError, isGap, storeError } from "./errors.js"
import { type FeedSnapshot, FeedStore } from "./feed.js"
import type { Line, StoredAt } from "./line.js"
import type { Outbox } from "./outbox.js"
import type { ReadMark, ReadMarks } from "./read_marks.js"
import type { RemovalListener, Removals } from "./removals.js"
import { keepTrying } from "./retries.js"
import type { Scope } from "./scope.js"
import { type QueueListener, type SendQueue, UNSENT_LINES_MAX } from "./send_queue.js"
import { DELETED_PREFIX, Timeline } from "./timeline.js"

const PAGE_LINES = 50

export interface RoomSnapshot extends FeedSnapshot {
  /** The room's lines, oldest first. Those that are not sent come last. */
  readonly lines: readonly Line[]
  /** Whether the newest lines have arrived. `send` works before that. */
  readonly isLoaded: boolean
  /** Whether `loadOlder` can add lines. */
  readonly hasOlder: boolean
  /** The number of other users' lines since `markRead`, up to 100. */
  readonly unread: number
  /** Adds a pending line. Returns false instead if 100 lines of this room are not sent. */
  send(text: string): boolean
  /** Removes the failed or unknown line that has this `key`. */
  discard(key: string): void
  /**
   * Deletes the sent line that has this `key`, for everybody. The line stays, with `isRemoving`, until the log has done
   * that. A failure is the `error` of the line and of the room. A failed line is discarded instead.
   */
  remove(key: string): void
  loadOlder(): void
  /** Marks the shown lines as read, on all of the user's devices. Before `isLoaded`, it marks those that load. */
  markRead(): void
}

interface Reading {
  readonly client: Client
  readonly scope: Scope
  isLoadingOlder: boolean
}

export class RoomStore extends FeedStore<RoomSnapshot> {
  private readonly _queue: SendQueue
  /** How far the user has read this room. It exists once the store has started. */
  private _readMark!: ReadMark
  /** Whether `markRead` waits for the lines. */
  private _isMarkDue = false
  private _timeline = new Timeline()
  private _acknowledged: { line: Line; at: StoredAt }[] = []
  private _reading: Reading | undefined
  /**
   * The error that reported a gap in the log. It stays after the room has loaded again, because lines that the user saw
   * or awaited may be gone.
   */
  private _gap: StoreError | null = null

  constructor(
    connection: ConnectionStore,
    private readonly _room: string,
    private readonly _outbox: Outbox,
    private readonly _marks: ReadMarks,
    private readonly _removals: Removals,
  ) {
    super(connection)
    this._queue = _outbox.queueOf(_room)
  }

  protected _start(scope: Scope): void {
    this._readMark = this._marks.of(this._room)
    super._start(scope)
    const listener: QueueListener = {
      onChange: () => this._notifySoon(),
      onSent: (line, at) => {
        this._acknowledged = [...this._acknowledged, { line, at }].slice(-UNSENT_LINES_MAX)
      },
    }
    this._queue.listeners.add(listener)
    scope.onEnd(() => this._queue.listeners.delete(listener))
    const removalListener: RemovalListener = {
      onChange: () => this._notifySoon(),
      onDeleted: (at) => {
        this._timeline.delete(at)
        this._loadUnread()
      },
    }
    this._removals.listeners.add(removalListener)
    scope.onEnd(() => this._removals.listeners.delete(removalListener))
    scope.onEnd(this._readMark.subscribe(() => this._loadUnread()))
    this._outbox.drain(this._room)
  }

  protected _restart(): void {
    if (!this._scope) return
    this._gap = null
    this._readMark.retry()
    super._restart()
  }

  /** Unlike `_restart`, this does not run when the room is shown again, so a failed removal is still seen then. */
  private readonly _retryAll = (): void => {
    if (this._scope) this._removals.retry()
    this._restart()
  }

  protected _setError(error: StoreError | null): void {
    if (error && isGap(error)) {
      this._gap = error
      this._acknowledged = []
    }
    super._setError(error)
  }

  protected async _follow(client: Client, scope: Scope): Promise<void> {
    const filter = `${this._room}.*`
    const earlier = this._acknowledged // history has these, unless they are purged
    const page = await client.history(filter, { limit: PAGE_LINES })
    if (scope.isEnded) return
    this._acknowledged = this._acknowledged.filter((sent) => !earlier.includes(sent))
    const timeline = (this._timeline = new Timeline())
    timeline.begin(page)
    this._reading = { client, scope, isLoadingOlder: false }
    this._setError(null)
    this._loadUnread()
    const filters = [filter, DELETED_PREFIX + filter]
    const subscription = client.subscribe(filters, { start: page.next, skipExpired: true, timeout: Infinity })
    scope.onEnd(() => subscription.close())
    for await (const messages of subscription.batches()) {
      const dropped = timeline.append(messages)
      for (const key of dropped) this._removals.forget(key)
      if (dropped.length) this._loadUnread() // the count may have stopped at its limit
      this._notifySoon()
    }
  }

  /**
   * Loads older lines if they could be unread. The store counts those itself, because a count at a node would cost a
   * request for each new line.
   */
  private _loadUnread(): void {
    const { mark } = this._readMark.getSnapshot()
    if (mark !== undefined && this._timeline.lacksUnread(this._queue.user, mark)) this._loadOlder()
    this._notifySoon()
  }

  private readonly _loadOlder = (): void => {
    const reading = this._reading
    if (!reading || reading.isLoadingOlder) return
    reading.isLoadingOlder = true
    void keepTrying(
      reading.scope,
      () => this._prependPage(reading),
      (error) => this._setError(error),
    )
  }

  private async _prependPage(reading: Reading): Promise<void> {
    const timeline = this._timeline
    while (timeline.olderLinesMax) {
      timeline.makeRoom()
      const { before } = timeline
      const limit = Math.min(PAGE_LINES, timeline.olderLinesMax)
      const page = await reading.client.history(`${this._room}.*`, { limit, before })
      if (reading.scope.isEnded) return
      if (before !== timeline.before) continue // new lines have pushed out those that the page adjoins
      if (timeline.prepend(page)) break
    }
    reading.isLoadingOlder = false
    this._setError(null)
    this._loadUnread()
  }

  private readonly _send = (text: string): boolean => {
    if (typeof text !== "string") throw storeError("bad_request", `a line is a string, not ${typeof text}`)
    const isAdded = this._queue.add(text)
    this._outbox.drain(this._room)
    this._notify()
    return isAdded
  }

  private readonly _discard = (key: string): void => {
    this._queue.discard(key)
    if (!this._find(key) && !this._unsent(key)) this._removals.forget(key)
  }

  private readonly _remove = (key: string): void => {
    if (typeof key !== "string") throw storeError("bad_request", `a line's key is a string, not ${typeof key}`)
    if (!this._scope) return
    const at = this._find(key)
    const unsent = this._unsent(key)
    if (at) this._removals.begin(key, at)
    else if (unsent?.status === "failed") this._discard(key)
    else if (unsent) this._removals.refuseUnsent(key)
    this._notify()
  }

  /** Where the line `key` was stored, if it has come back from the log or is acknowledged. */
  private _find(key: string): StoredAt | undefined {
    return this._timeline.find(key) ?? this._acknowledged.find(({ line }) => line.key === key)?.at
  }

  private _unsent(key: string): Line | undefined {
    return this._queue.lines.find((line) => line.key === key)
  }

  private readonly _markRead = (): void => {
    const { lines, isLoaded } = this.getSnapshot()
    if (!isLoaded) this._isMarkDue = true
    else if (this._advanceMark(lines)) this._notify()
  }

  /** Moves the read mark to the newest of `lines` that another user wrote. Returns whether any was unread. */
  private _advanceMark(lines: readonly Line[]): boolean {
    const ofOthers = lines.filter((line) => line.author !== this._queue.user)
    const newest = ofOthers.pop()
    const timestamp = newest && this._timeline.find(newest.key)?.timestamp
    if (!timestamp || timestamp <= (this._readMark.getSnapshot().mark ?? 0)) return false
    this._readMark.advance(timestamp)
    return true
  }

  protected _forget(): void {
    this._timeline = new Timeline()
    this._acknowledged = []
    this._reading = undefined
    this._isMarkDue = false
  }

  /**
   * Drops the unsent and acknowledged lines that have come back from the log or never will, and makes the next
   * snapshot. A line may come back before its acknowledgement, or before this tab finds it in the storage.
   */
  protected _notify(): void {
    for (const { key } of this._queue.lines) {
      const at = this._timeline.find(key)
      if (at) this._queue.confirm(key, at)
    }
    this._acknowledged = this._acknowledged.filter(
      ({ line, at }) => this._timeline.awaits(at) && !this._timeline.find(line.key),
    )
    if (this._isMarkDue && this._reading) {
      this._isMarkDue = false
      this._advanceMark(this._timeline.lines)
    }
    super._notify()
  }

  protected _makeSnapshot(): RoomSnapshot {
    const actions = {
      send: this._send,
      discard: this._discard,
      remove: this._remove,
      loadOlder: this._loadOlder,
      markRead: this._markRead,
      retry: this._retryAll,
    }
    // The queue may be loaded already, but a server has not rendered it.
    if (!this._scope) return { lines: [], isLoaded: false, hasOlder: false, unread: 0, error: null, ...actions }
    const { mark, error: markError } = this._readMark.getSnapshot()
    const lines = [...this._timeline.lines, ...this._acknowledged.map(({ line }) => line), ...this._queue.lines]
    return {
      lines: lines.map((line) => this._removals.asShown(line)),
      isLoaded: !!this._reading,
      hasOlder: this._timeline.olderLinesMax > 0,
      unread: mark === undefined ? 0 : this._timeline.countUnread(this._queue.user, mark),
      error: this._error ?? this._removals.error ?? this._queue.error ?? this._gap ?? markError,
      ...actions,
    }
  }
}
