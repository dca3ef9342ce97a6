/**
 * A live list of the users who subscribe to a topic. A port of `client/live_presence.py`.
 *
 * The reader gets the differences between the newest list and what it was last told, so nothing queues up.
 */
import { checkFilter } from "./batch.js"
import { type Frame, crc32c, unpack } from "./codec.js"
import { Kind, type NodeConnection, checked, now } from "./network/connection.js"
import { nextTurn, wake } from "./network/backoff.js"
import { type Servers, isPermanent } from "./network/discovery.js"
import { damaged } from "./errors.js"
import { IS_MINI } from "./platform/platform.js"
import { hold } from "./network/socket_limit.js"

/**
 * Says that a user has come online or gone offline. Above 1,000 users, `user` is null, and `online` says whether
 * `count` has risen.
 */
export interface PresenceChange {
  user: string | null
  online: boolean
  /** The number of users in the newest list. */
  count: number
}

/** Who is online, and then each change. Use `for await`; leaving the loop closes it. */
export class Presence implements AsyncIterableIterator<PresenceChange> {
  /** Who is online, whether or not the changes were read. Null above 1,000 users. */
  users: ReadonlySet<string> | null = new Set()
  /** How many users are online. */
  count = 0
  private _told: ReadonlySet<string> = new Set()
  private _toldCount = 0
  private _changes: PresenceChange[] = []
  private _following: Promise<void> | undefined
  private _failure: unknown
  private _readers: (() => void)[] = []
  private _leave = () => {}
  private _closed = false

  /** @internal */
  constructor(
    private readonly _servers: Servers,
    private readonly _filter: string,
    private readonly _timeout: number,
  ) {
    checkFilter(_filter)
    _servers.enter(this)
    this._start()
  }

  [Symbol.asyncIterator](): this {
    return this
  }
  /** Waits for the next change. After an error it may be called again, and continues with the differences. */
  async next(): Promise<IteratorResult<PresenceChange, undefined>> {
    if (this._closed) await nextTurn()
    while (!this._closed) {
      if (!this._changes.length) this._takeChanges()
      if (this._changes.length) return { done: false, value: this._changes.shift()! }
      const failure = this._failure
      this._failure = null
      if (failure) throw failure
      this._start()
      await new Promise<void>((resolve) => this._readers.push(resolve))
    }
    return { done: true, value: undefined }
  }
  async return(): Promise<IteratorResult<PresenceChange, undefined>> {
    this.close()
    return { done: true, value: undefined }
  }

  private _takeChanges(): void {
    const { users, count, _told: told, _changes: changes } = this
    if (users) {
      for (const user of new Set([...told, ...users]))
        if (told.has(user) !== users.has(user)) changes.push({ user, online: users.has(user), count })
      this._told = users
    }
    if (!changes.length && count !== this._toldCount)
      changes.push({ user: null, online: count > this._toldCount, count })
    this._toldCount = count
  }

  private _wake(): void {
    for (const resume of this._readers.splice(0)) resume()
  }

  private _start(): void {
    this._following ??= this._follow()
      .catch((error) => void (this._failure = error))
      .then(() => {
        this._following = undefined
        this._servers.resources.delete(this) // most programs drop a watch that has failed without closing it
        this._wake()
      })
  }

  private async _follow(): Promise<void> {
    const { pool } = this._servers
    this._servers.enter(this)
    let deadline = now() + this._timeout
    const wanted = () => !this._closed && now() < deadline
    for (const backoff = this._servers.backoff(false); wanted(); await backoff.wait()) {
      const conn = await pool.acquire(wanted)
      if (!conn) break
      let request = 0
      try {
        if (IS_MINI) hold(conn)
        if (!this._closed)
          await new Promise<void>((resolve, reject) => {
            this._leave = resolve
            request = this._watch(conn, reject, () => {
              deadline = Infinity
              backoff.reset()
            })
          })
      } catch (error) {
        if (isPermanent(error)) throw error
        pool.retire(conn, error)
      } finally {
        pool.release(conn, request)
      }
      deadline = Math.min(deadline, now() - conn._silentS + this._timeout)
    }
    if (!this._closed) throw this._servers.unavailable(this._timeout)
  }

  /** Asks `conn` for updates of the list, and applies each. Returns the id of the request. */
  private _watch(conn: NodeConnection, fail: (error: unknown) => void, onUpdate: () => void): number {
    const listed = new Set<string>()
    conn._expectMessages(this._timeout, this._servers.isWeb)
    return conn.request(Kind.watchPresence, { filter: this._filter }, (frame) => {
      try {
        this._apply(checked(frame), listed)
        conn._noteMessage()
        onUpdate()
      } catch (error) {
        fail(error)
      }
    })
  }

  /**
   * Applies a node's update to `users` and `count`. Nobody leaves before the node's list is settled: it may lack users
   * who are in their grace period.
   */
  private _apply({ header, body }: Frame, listed: Set<string>): void {
    if (header.crc !== crc32c(body)) throw damaged()
    const [joined, left] = unpack(body) as string[][]
    for (const user of joined) listed.add(user)
    for (const user of left) listed.delete(user)
    const kept = header.settled ? [] : this.users
    this.users = header.count_only || !kept ? null : new Set([...kept, ...listed])
    this.count = this.users?.size ?? Math.max(header.count as number, header.settled ? 0 : this.count)
    this._wake()
  }

  close(): void {
    this._closed = true
    this._leave()
    this._wake()
    wake()
  }
}
