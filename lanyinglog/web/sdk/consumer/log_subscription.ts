/**
 * A subscription to one log: drives a `Cursor` over successive connections, which subscriptions share (`Pool`).
 *
 * Each has its own credit, so a slow reader stalls no other. When a connection ends or its node can't serve, the
 * subscription resumes exactly where it stopped, preferably on another node.
 */
import type { Message } from "../batch.js"
import type { Frame } from "../codec.js"
import { type Cursor, readPush } from "./cursor.js"
import { type LanyingError, damaged } from "../errors.js"
import { Kind, type NodeConnection, checked, now } from "../network/connection.js"
import { type Backoff, wake } from "../network/backoff.js"
import { type Servers, isPermanent } from "../network/discovery.js"
import { FRAME_BYTES } from "../network/link.js"
import { STABLE_S, runPlaceholder } from "../network/placeholder.js"
import { IS_MINI, hasTcp, newCanceller } from "../platform/platform.js"
import type { Canceller } from "../platform/types.js"
import { whileWanted } from "../network/pool.js"
import { hold } from "../network/socket_limit.js"

const CREDIT_BYTES = 4 << 20
const CREDIT_MESSAGES = 1 << 20
const CREDIT_S = 5
/**
 * How often an idle page or app wants an empty push at most, because each wakes its radio. Its own pings bring its
 * position.
 */
const PROGRESS_S = 25

export class LogSubscription {
  /** Whether the start is fixed, so that later messages of other logs are newer than the subscription. */
  hasBegun = false
  _isClosed = false
  private readonly _backoff: Backoff
  private _conn: NodeConnection | null = null
  private _request = 0
  /** Whether the node has confirmed the subscription on `_conn`. */
  private _isServed = false
  private _begun: Promise<void> | null
  private _wakeReader = () => {}
  private _failure: unknown = null
  /** Why the node has ended the subscription. It is thrown after the messages that came before it. */
  private _forbidden: unknown = null
  /** Whether the user was told that some of its topics have expired, and the cursor has yet to accept that. */
  private _mustAccept = false
  private _isPaused = false
  private _isFilling = false
  private _placeholder: Canceller | undefined
  private _spentBytes!: number
  private _spentMessages!: number
  private _creditedAt!: number
  private _openedAt = 0
  /** When reconnecting times out. It is 0 while a node is serving. */
  private _deadline = 0
  /** When the reader began to wait. */
  private _readAt = 0
  private _damagedAt: number | null = null
  private _batch: Message[] = []
  private _at = 0

  /**
   * Begins to subscribe at `_cursor`. With `_toLast`, it ends at the newest message. `_onMove` is called whenever
   * `place` may have changed. `_seqOfNew` chooses the start for "new", given the leader's last seq.
   */
  constructor(
    private readonly _servers: Servers,
    private readonly _cursor: Cursor,
    private readonly _timeout: number,
    private readonly _toLast = false,
    private readonly _onMove = () => {},
    private readonly _seqOfNew?: (lastSeq: number, wanted: () => boolean) => Promise<number>,
  ) {
    this._backoff = _servers.backoff(false)
    _servers.enter(this)
    this._begun = this._begin()
    this._begun.catch((error) => {
      if (!isPermanent(error)) this._begun = null // a transient error is retried by the first read
    })
  }

  /** Resolves when the start position is fixed. Every message published after that is received. */
  async ready(): Promise<void> {
    this._begun ??= this._begin()
    try {
      await this._begun
    } catch (error) {
      this._begun = null // the next call tries again
      if (!this._isClosed) throw error
    }
  }

  /**
   * Fixes the start and the end, and connects. It resolves "new" and "last" by asking the leader, because the serving
   * node may lag.
   */
  private async _begin(): Promise<void> {
    const isNew = "new" in this._cursor.start
    const toLast = this._toLast
    const wanted = () => !this._isClosed
    const { last_seq } =
      isNew || toLast ? await this._servers.ask(Kind.newest, {}, this._timeout, undefined, wanted) : {}
    if (isNew) this._cursor.beginAt(await this._seqOfNew!(last_seq as number, wanted))
    await this._connect()
    if (toLast) {
      this._cursor.until = last_seq as number
      this._cursor.endsWithLog = true
    }
    this._onMove()
  }

  /** The seq to resume from, unless the start is not fixed yet. All matching messages below it have been taken. */
  get nextSeq(): number | undefined {
    return this._hasMessages ? this._batch[this._at].seq : (this._cursor.start as { seq?: number }).seq
  }
  /** `nextSeq` with the log's era. */
  get place(): string | undefined {
    const seq = this.nextSeq
    return seq === undefined ? seq : this._cursor.placeOf(seq)
  }

  get _hasMessages(): boolean {
    return this._at < this._batch.length
  }
  takeOne(): Message {
    return this._batch[this._at++]
  }
  takeAll(): Message[] {
    return this._batch.splice(this._at)
  }

  /** Waits until it has messages, has ended or is paused. After an error it may be called again, and continues. */
  async fill(): Promise<void> {
    this._isPaused = false
    this._isFilling = true
    try {
      await this._fill()
    } catch (error) {
      this.pause()
      throw error
    } finally {
      this._isFilling = false
    }
    this._startPlaceholder()
  }

  /** Starts a placeholder subscription if the connection is lost, and no reader seeks the next. */
  private _startPlaceholder(): void {
    if (this._conn || this._placeholder || this._isFilling) return
    if (this._isClosed || this._isPaused || this._forbidden || this._cursor.until !== null) return
    if (hasTcp() && !this._servers.tokens._isGiven) return // a backend without a user is in no list
    const { filters, keyPrefix } = this._cursor
    const header = { log: this._servers.log, filters, key_prefix: keyPrefix, progress_s: PROGRESS_S }
    this._placeholder = newCanceller()
    runPlaceholder(this._servers, header, this._placeholder.signal).catch(() => {}) // the next read meets that error
  }
  private _endPlaceholder(): void {
    this._placeholder?.abort()
    this._placeholder = undefined
  }

  /**
   * Gives up the connection and the placeholder until the next `fill`, because most programs drop a subscription that
   * has failed without closing it.
   */
  pause(): void {
    this._isPaused = true
    this._endPlaceholder()
    this._servers.resources.delete(this)
    this._leave()
  }

  private async _fill(): Promise<void> {
    if (!this._isClosed) this._servers.enter(this)
    this._deadline = 0 // the timeout starts with this call
    this._readAt = now()
    await this.ready()
    for (;;) {
      this._onMove()
      if (this._isClosed || this._isPaused) return this._leave()
      const failure = this._failure
      this._failure = null
      if (failure) throw failure
      try {
        const batch = this._cursor.take()
        this._servers.seen.learn(this._cursor.lineage, this._cursor.through ?? 0)
        if (batch.length) {
          this._servers.seen.note(this._cursor.lineage, batch[batch.length - 1].seq)
          if (this._servers.route) for (const message of batch) message.log = this._servers.log
          this._batch = batch
          this._at = 0
          return
        }
      } catch (error) {
        this._failOver(error)
        continue
      }
      if (this._cursor.isDone) this.close()
      else if (this._forbidden) [this._failure, this._forbidden] = [this._forbidden, null]
      else if (!this._conn) await this._connect()
      else await this._more()
    }
  }

  /**
   * Leaves the node after `error`, so that the next read tries another. If a run is undecodable there too, the producer
   * encoded it wrongly, and the user is told.
   */
  private _failOver(error: unknown): void {
    if ((error as LanyingError).code === "forbidden") {
      this._forbidden = error // the user has left the room, so neither the node nor the token is at fault
      return this._leave()
    }
    if (isPermanent(error)) {
      const again = this._damagedAt === this._cursor.through
      this._damagedAt = again ? null : this._cursor.through
      if (again && this._mustReport(error)) this._failure = error
    }
    this._leave((error as LanyingError).code === "trimmed" ? undefined : error)
  }

  /** Returns credit for consumed messages, and waits for more. */
  private async _more(): Promise<void> {
    const due = this._creditedAt + CREDIT_S - now()
    const half = 2 * this._spentBytes >= CREDIT_BYTES || 2 * this._spentMessages >= CREDIT_MESSAGES
    if (half || (this._spentMessages && due <= 0)) {
      const credit = { credit_messages: this._spentMessages, credit_bytes: this._spentBytes }
      this._conn!.send(Kind.credit, this._request, credit)
      this._spentBytes = this._spentMessages = 0
      this._creditedAt = now()
    }
    await new Promise<void>((resolve) => {
      const timer = this._spentMessages ? setTimeout(resolve, 1000 * due) : undefined
      this._wakeReader = () => {
        clearTimeout(timer)
        resolve()
      }
    })
  }

  /**
   * Subscribes at one node after another until that succeeds. Throws a permanent error, or `unavailable` after the
   * timeout.
   */
  private async _connect(): Promise<void> {
    if (this._mustAccept) {
      const { last_seq } = await this._servers.ask(Kind.newest, {}, this._timeout, undefined, () => !this._isClosed)
      this._cursor.accepted = last_seq as number
      this._mustAccept = false
    }
    const deadline = (this._deadline ||= now() + this._timeout)
    const wanted = () => !this._isClosed && now() < deadline
    const { pool, tokens } = this._servers
    const { calls } = tokens
    let newerThan: number | undefined
    while (wanted()) {
      if (this._openedAt) await this._backoff.wait() // all subscribers of a node lose it at the same moment
      const conn = (this._conn = await pool.acquire(wanted, newerThan).catch((error) => {
        this._deadline = 0
        throw error
      }))
      if (!conn) break
      this._endPlaceholder() // only now, or its connection would close with it
      conn._expectMessages(this._timeout, this._servers.isWeb)
      try {
        if (this._isClosed) this._leave()
        else await whileWanted(this._subscribe(conn), wanted)
        return
      } catch (error) {
        // A token from before this call may lack a right that the user has now. A later one is final.
        const needsToken = conn._tokenNumber <= calls && this._servers._mayGainRight(error, calls)
        this._leave(isPermanent(error) || this._isClosed ? undefined : error)
        if (needsToken) newerThan = calls
        else if (this._mustReport(error)) throw error
      }
    }
    this._deadline = 0
    this._backoff.reset() // or the next read could spend its whole timeout in one pause
    if (!this._isClosed) throw this._servers.unavailable(this._timeout)
  }

  /**
   * Whether the user must see `error`. A trim or a restore is reported once, and the subscription continues.
   */
  private _mustReport(error: unknown): boolean {
    if (!isPermanent(error)) return false
    if (error.code === "trimmed") {
      if (this._cursor.restartAtOldest()) return false
      // Without a hint, other topics still have messages here, so the cursor stays.
      if (error.hint) this._cursor.beginAt(Number(error.hint))
      else this._mustAccept = true
    }
    if (error.code === "rewound") this._cursor.rewind(Number(error.hint)) // a node has refused a start beyond the end
    this._onMove()
    return true
  }

  private async _subscribe(conn: NodeConnection): Promise<void> {
    if (IS_MINI) hold(conn)
    if (!this._cursor.joins(conn.lineage)) throw new Error(`${conn.address} is behind`)
    const { filters, start, keyPrefix } = this._cursor
    const accepted = this._cursor.accepted || undefined
    const credit = { credit_messages: CREDIT_MESSAGES, credit_bytes: CREDIT_BYTES }
    const pushBytes = conn.link._wantsSmallFrames ? FRAME_BYTES : undefined
    const rests = this._servers.isWeb && this._cursor.until === null && !this._toLast
    const pacing = { push_bytes: pushBytes, progress_s: rests ? PROGRESS_S : undefined }
    conn._expectsLarge ||= !pushBytes
    await new Promise<void>((resolve, reject) => {
      const answer = (frame: Frame) => {
        try {
          this._onFrame(frame)
          resolve()
        } catch (error) {
          reject(error)
        }
      }
      this._wakeReader = resolve // `close` ends the wait
      this._spentBytes = this._spentMessages = 0
      this._openedAt = this._creditedAt = now()
      this._request = conn.request(
        Kind.subscribe,
        { log: this._servers.log, filters, start, key_prefix: keyPrefix, accepted, ...pacing, ...credit },
        answer,
      )
    })
  }

  private _onFrame(frame: Frame): void {
    if (frame.kind === Kind.subscribed) {
      const { next_seq, trimmed, last_seq } = frame.header
      this._cursor.subscribed(next_seq as number, !!trimmed, last_seq as number)
      this._isServed = this.hasBegun = true
      return
    }
    if (!this._isServed) throw checked(frame) && damaged()
    try {
      const push = readPush(checked(frame))
      this._spentBytes += frame.body.length
      this._spentMessages += push.messages
      if (push.messages) this._conn!._noteMessage()
      this._cursor.pushed(push)
      this._resetBackoff()
      this._wakeReader()
    } catch (error) {
      this._failOver(error) // the next connection reports `trimmed`, after the buffered messages
      this._startPlaceholder()
    }
  }

  private _resetBackoff(): void {
    this._backoff.reset()
    this._deadline = 0
  }

  /**
   * Gives up its slot of a connection, if it has one. With an `error`, the node is at fault, and new users avoid it.
   */
  private _leave(error?: unknown): void {
    const conn = this._conn
    if (conn) {
      const lostAt = now() - conn._silentS
      const hasLasted = lostAt - this._openedAt > STABLE_S
      if (hasLasted && (this._isServed || !conn._isSilent)) this._resetBackoff()
      if (conn._silentS) this._deadline ||= Math.max(lostAt, this._readAt) + this._timeout
      if (error) this._servers.pool.retire(conn, error)
      this._servers.pool.release(conn, this._request)
    }
    this._conn = null
    this._request = 0
    this._isServed = false
    this._wakeReader()
  }

  /** Ends the subscription. `place` remains valid. */
  close(): void {
    this._isClosed = true
    this._endPlaceholder()
    this._servers.resources.delete(this)
    this._leave()
    wake()
  }
}
