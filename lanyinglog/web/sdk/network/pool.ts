/**
 * Connections that many subscriptions, or many requests to the leader, share.
 *
 * A user takes a slot of a connection, and waits in line if none is free. Connections open one at a time as they are
 * needed, and close with their last user, or `LINGER_S` later if they lead to the leader. A user that fails at a node
 * retires its connections: they get no new users, and the others are not disturbed.
 */
import { Kind, type NodeConnection, now } from "./connection.js"
import { unavailable } from "../errors.js"
import { type NodeFailure, failureOf } from "./failure.js"
import { IS_MINI } from "../platform/platform.js"

/** How many requests one connection to the leader may have in flight. A node answers further ones with `busy`. */
const REQUESTS_MAX = 4
/**
 * The share of a slot that a publish or a small delayed message takes. `REQUESTS_MAX` does not apply to those, so 64 of
 * them share a connection.
 */
export const PUBLISH_SLOTS = 1 / 16
/** The longest body of a request that does not count as large. */
export const SMALL_BYTES_MAX = 16 << 10
const LEADER_CONNECTIONS_MAX = 8
const LINGER_S = 10
/** How often waiting users are checked. */
const CHECK_MS = 150

/** What a pool needs of `Servers`. */
interface Connector {
  open(toLeader: boolean, wanted: () => boolean, maySpan?: boolean, hasAsked?: boolean): Promise<NodeConnection | null>
  _noteFailure(failure: NodeFailure, toLeader: boolean): void
}
interface Usage {
  /** What `_openings` was when the connection began to open. */
  number: number
  users: number
  free: number
  _isRetired: boolean
  releasedAt: number
}
type Waiter = [
  wanted: () => boolean,
  resolve: (conn: NodeConnection | null) => void,
  reject: (error: unknown) => void,
  newerThan: number,
  slots: number,
]

export class Pool {
  /** In apps: the connection that has opened last. */
  newest?: NodeConnection
  private readonly _usage = new Map<NodeConnection, Usage>()
  private readonly _waiters = new Set<Waiter>()
  private _isOpening = false
  private _openings = 0
  private _checkAt = Infinity
  private _timer: ReturnType<typeof setTimeout> | undefined

  constructor(
    private readonly _servers: Connector,
    private readonly _toLeader: boolean,
  ) {}

  /**
   * Takes a slot, which must be released. Returns null if `wanted` turns false first. Throws as `Servers.open` does.
   * The connection's `_tokenNumber` is above `newerThan`.
   */
  acquire(wanted: () => boolean, newerThan = -1, slots = 1): Promise<NodeConnection | null> {
    return new Promise((resolve, reject) => {
      this._waiters.add([wanted, resolve, reject, newerThan, slots])
      this._serve()
    })
  }

  /**
   * Gives a slot back, and ends the subscription `request`, if there is one. Its slot is free only when the node has
   * confirmed that end.
   */
  release(conn: NodeConnection, request = 0, slots = 1): void {
    const usage = this._usage.get(conn)
    conn.forget(request)
    if (!usage) return
    const free = () => {
      conn.forget(request)
      usage.free += slots
      this._serve()
    }
    usage.releasedAt = now()
    if (!--usage.users && (!this._toLeader || usage._isRetired)) conn.close()
    else if (request)
      conn.request(Kind.unsubscribe, {}, ({ kind }) => kind === Kind.unsubscribed && free(), [], request)
    else free()
  }

  /**
   * Records `error` for the node of `conn`, and gives its connections no new users. These go to another node, if there
   * is one.
   */
  retire({ address, _isOpen, _isSilent }: NodeConnection, error: unknown): void {
    if (!_isOpen || _isSilent) return // its failure is recorded already, and newer connections may be fine
    this._servers._noteFailure(failureOf(address, error), this._toLeader)
    for (const [conn, usage] of this._usage) if (conn.address === address) usage._isRetired = true
    this._scheduleCheck()
  }

  private _serve(): void {
    // The newest connection comes first, because it has the newest token.
    for (const [conn, usage] of [...this._usage].reverse())
      for (const waiter of this._waiters) {
        const [wanted, resolve, , newerThan, slots] = waiter
        if (!conn._isOpen || conn._isSilent || usage.free < slots || usage._isRetired) break
        if (conn._tokenNumber <= newerThan) continue
        this._waiters.delete(waiter)
        if (wanted()) {
          usage.users++
          usage.free -= slots
          resolve(conn)
        } else resolve(null)
      }
    const mayOpen = !this._isOpening && !(this._toLeader && this._usage.size >= LEADER_CONNECTIONS_MAX)
    if (mayOpen && this._waiters.size && !this._awaitsSpare) void this._open()
    this._scheduleCheck()
  }

  private get _awaitsSpare(): boolean {
    return [...this._usage.keys()].some((conn) => conn._isSilent)
  }

  private _closesAt({ users, _isRetired, releasedAt }: Usage): number {
    if (users) return Infinity
    if (!this._toLeader || _isRetired) return releasedAt
    return releasedAt + LINGER_S
  }

  private _scheduleCheck(): void {
    const soon = now() + CHECK_MS / 1000
    let checkAt = soon
    if (!this._waiters.size)
      checkAt = Math.max(soon, Math.min(...[...this._usage.values()].map((usage) => this._closesAt(usage))))
    if (this._usage.size + this._waiters.size && this._checkAt <= checkAt) return
    clearTimeout(this._timer)
    this._checkAt = checkAt
    if (checkAt < Infinity) this._timer = setTimeout(() => this._check(), 1000 * (checkAt - now()))
  }

  private _check(): void {
    this._checkAt = Infinity
    for (const [conn, usage] of this._usage) if (this._closesAt(usage) <= now()) conn.close()
    this._dropUnwanted()
    this._serve()
  }

  private _dropUnwanted(): void {
    for (const waiter of this._waiters) {
      const [wanted, resolve] = waiter
      if (wanted()) continue
      this._waiters.delete(waiter)
      resolve(null)
    }
  }

  private async _open(): Promise<void> {
    this._isOpening = true
    const number = ++this._openings
    try {
      const hasAsked = [...this._waiters].every(([, , , newerThan]) => newerThan > 0) // refused callers share a token
      const conn = await this._servers.open(this._toLeader, () => this._isAwaited(), undefined, hasAsked)
      if (conn) {
        const free = this._toLeader ? REQUESTS_MAX : (conn.welcome.subscriptions_max as number) || 1
        const usage = { number, users: 0, free, _isRetired: false, releasedAt: now() }
        conn._isNeeded = () => usage.users > 0 || this._waiters.size > 0
        conn._onRecovery = () => this._serve()
        this._usage.set(conn, usage)
        if (IS_MINI) {
          this.newest = conn
          // Subscriptions can move to a connection with a newer token.
          const hasRoom = (candidate: Usage) =>
            candidate.number > number && !candidate._isRetired && candidate.free >= usage.users
          conn.isIdle = () => !usage.users || (!this._toLeader && [...this._usage.values()].some(hasRoom))
        }
        conn.ended.then(() => {
          this._usage.delete(conn)
          this._serve()
        })
      } else this._dropUnwanted()
    } catch (error) {
      for (const [, , reject] of this._waiters) reject(error)
      this._waiters.clear()
    }
    this._isOpening = false
    this._serve()
  }

  private _isAwaited(): boolean {
    for (const [wanted] of this._waiters) if (wanted()) return true
    return false
  }
}

/** Waits for `reply`, or throws when `wanted` turns false. Closing a shared connection instead would hit others. */
export function whileWanted<T>(reply: Promise<T>, wanted: () => boolean): Promise<T> {
  let timer: ReturnType<typeof setInterval>
  return new Promise<T>((resolve, reject) => {
    timer = setInterval(() => wanted() || reject(unavailable("timed out")), CHECK_MS)
    reply.then(resolve, reject)
  }).finally(() => clearInterval(timer))
}
