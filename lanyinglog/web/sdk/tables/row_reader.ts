/**
 * Sends a client's reads of tables and of history over one connection, to any node, without waiting for earlier replies.
 *
 * The connection opens with the first read, and `IdleTimer` may close it. If the node fails, all unanswered reads go to
 * another. A read that needs a newer token, or a node that is further ahead, opens the next connection, and the old one
 * serves the other reads until then.
 *
 * Linearizable reads have a reader of their own, because a node holds up a connection on which many reads wait for a
 * leader. The node asks the leader for them. If it can't, the client does, and so waits and fails as with a write.
 *
 * In an app, which has few sockets, a causal read first tries the connection of the subscriptions.
 *
 * On a slow link, a scan asks for as many rows as fit into a small frame, judging by the connection's last page.
 *
 * Concurrent gets with the same table and options share one request. If that is refused, each is sent again alone, so a
 * caller gets only its own error.
 */
import type { Headers } from "../batch.js"
import { crc32c, lastOf, pack, unpack } from "../codec.js"
import { Kind, type NodeConnection } from "../network/connection.js"
import { type Servers, isPermanent } from "../network/discovery.js"
import { damaged, notSent } from "../errors.js"
import { kindOf, newFailure } from "../network/failure.js"
import { IdleTimer } from "../network/idle_timer.js"
import type { Lineage } from "../lineage.js"
import { FRAME_BYTES } from "../network/link.js"
import { IS_MINI, afterIo, inMicrotask, now } from "../platform/platform.js"
import { ROWS_MAX, Row, type RowPage, compareKeys } from "../rows.js"

/** The longest delay of a timer. A longer one would fire at once. */
const TIMER_MS_MAX = 2 ** 31 - 1
/**
 * How many times the rows of the last page the next may have on a slow link. It is limited because the next rows may be
 * larger.
 */
const GROWTH_MAX = 4
/** The most keys in a shared request. With more in flight, the node answers one request while the client reads another. */
const MERGED_MAX = 128
/** How long a read after a job of an additional log waits for the leader of `main`. */
const LEADER_S_MAX = 1

/** A read of rows: a get if it has `keys`, and otherwise a scan. */
export interface RowQuery {
  table: string
  keys?: string[]
  prefix?: string
  after?: string | null
  limit?: number
  minSeq?: number
  /** Reads what this message has put, which later writes may have replaced. */
  put_seq?: number
}
/** One attempt at a read, which must be as new as the message `seenSeq`, and with `linearizable` as the leader. */
type Ask<T> = (conn: NodeConnection, seenSeq: number, linearizable?: true) => Promise<T>
/** The rows of some keys. Unless `after` is null, the keys beyond it are not read yet. */
type Found = RowPage & { eras: Lineage }
type Get = [keys: string[], resolve: (found: Found) => void, reject: (error: unknown) => void]
type WireRow = [key: string, value: Uint8Array, seq: number, timestamp: bigint, headers: Headers]

export class RowReader {
  private _opening: Promise<void> | null = null
  private _conn: NodeConnection | null = null
  private _learning?: Promise<void>
  /** How many connections have begun to open, and which of them `_conn` is. */
  private _openings = 0
  private _connNumber = 0
  /** How many rows the next page of a scan asks for on a slow link. */
  private _rowsMax = 1
  /** For each read in progress, whether its caller still waits. */
  private readonly _calls = new Set<() => boolean>()
  /** The gets that are not sent yet, by table and options. */
  private readonly _gets = new Map<string, Get[]>()
  private readonly _idleTimer = new IdleTimer(() => this._conn?.close())

  constructor(
    private readonly _servers: Servers,
    private readonly _isLinearizable = false,
  ) {}

  /**
   * Reads the rows of the sorted `keys` at one seq, which is no older than anything the client has seen. Concurrent gets
   * share a request, but none joins a request that has been sent.
   */
  get(table: string, keys: string[], minSeq: number, timeout: number): Promise<Found> {
    const kind = `${table} ${minSeq} ${timeout}`
    let gets = this._gets.get(kind)!
    if (!gets) {
      this._gets.set(kind, (gets = []))
      // A busy server also waits for the gets of its other requests that have arrived.
      const soon = this._calls.size ? afterIo : inMicrotask
      soon(() => {
        this._gets.delete(kind)
        this._send({ table, minSeq }, timeout, gets, this._conn?.link._wantsSmallFrames ? 1 : MERGED_MAX)
      })
    }
    return new Promise((resolve, reject) => gets.push([keys, resolve, reject]))
  }

  /** Sends `gets` in requests of up to `keysMax` keys. A get is never split, so a larger one goes alone. */
  private _send(query: RowQuery, timeout: number, gets: Get[], keysMax: number): void {
    for (let at = 0; at < gets.length;) {
      const first = at
      const keys: string[] = []
      do keys.push(...gets[at++][0])
      while (at < gets.length && keys.length + gets[at][0].length <= keysMax)
      const some = gets.slice(first, at)
      const isMerged = some.length > 1
      const ask: Ask<Found> = (conn, seq, linearizable) =>
        this._ask(conn, { ...query, keys }, seq, linearizable).then(
          (page) => ({ ...page, eras: conn.lineage }),
          (error) => {
            if (!isMerged || !(isPermanent(error) || error.code === "store")) throw error
            return { rows: [], seq: 0, after: "", eras: [] } // one key may be the cause, so each get goes again alone
          },
        )
      this.read(timeout, ask).then(
        (found) => {
          if (!isMerged) return some[0][1](found)
          // Those that the reply had no room for go again, with fewer others.
          const left = shareOut(found, some)
          const keysLeft = left.reduce((count, [keys]) => count + keys.length, 0)
          this._send(query, timeout, left, keys.length - keysLeft)
        },
        (error) => some.forEach(([, , reject]) => reject(error)),
      )
    }
  }

  /**
   * Reads a page that is no older than anything the client has seen. Returns it with the eras of the log that it is
   * from.
   */
  readPage(query: RowQuery, timeout: number, wanted?: () => boolean): Promise<[RowPage, Lineage]> {
    return this.read(
      timeout,
      async (conn, seq, linearizable) => [await this._ask(conn, query, seq, linearizable), conn.lineage],
      wanted,
    )
  }

  /** Calls `ask` with one connection after another, until it has a result or a permanent error. */
  async read<T>(timeout: number, ask: Ask<T>, wanted = () => true): Promise<T> {
    let timer: ReturnType<typeof setTimeout> | undefined
    let isOver = false
    const late = new Promise<never>((_, reject) => {
      let conn: NodeConnection | null
      const deadline = IS_MINI ? now() + timeout : 0
      const fail = () => {
        // Timers count the time in the background.
        if (IS_MINI && now() < deadline) timer = setTimeout(fail, Math.min(1000 * (deadline - now()), TIMER_MS_MAX))
        else if ((conn ??= this._conn)?._isTrickling)
          timer = setTimeout(fail, 1000) // the node has answered: the rest is coming
        else reject(this._servers.unavailable(timeout, "definite"))
      }
      timer = setTimeout(fail, Math.min(1000 * timeout, TIMER_MS_MAX))
    })
    const waits = () => !isOver && wanted()
    this._calls.add(waits)
    this._idleTimer._stop()
    try {
      if (!this._isLinearizable && this._servers.seen._hasForeignJob) this._catchUpWithJobs(timeout)
      return await Promise.race([late, this._retry(ask, waits)])
    } finally {
      this._calls.delete(waits)
      if (!this._calls.size && this._servers._closesIdle) this._idleTimer._start()
      isOver = true
      clearTimeout(timer)
    }
  }

  /**
   * Makes later reads include the newest seq of `main`, about which the seq of an additional log's job says nothing. Without
   * a leader of `main`, reads go on, because that log does.
   */
  private _catchUpWithJobs(readTimeout: number): void {
    this._servers.seen._hasForeignJob = false
    this._learning = this._learnNewest(Math.min(LEADER_S_MAX, readTimeout / 2)).catch(() => {})
  }

  /** Asks the leader for its newest seq, which later reads then include. */
  private async _learnNewest(timeout: number, wanted?: () => boolean): Promise<void> {
    const { seen } = this._servers
    const { last_seq } = await this._servers.ask(Kind.newest, {}, timeout, undefined, wanted)
    seen.note(seen.lineage, last_seq as number)
  }

  private async _retry<T>(ask: Ask<T>, wanted: () => boolean): Promise<T> {
    if (this._learning) await this._learning
    const earlier = this._openings // their tokens may lack a right that the user has now
    let failed: NodeConnection | undefined
    let needsLeader = this._isLinearizable
    const askLeader = async () => {
      await this._learnNewest(Infinity, wanted)
      needsLeader = false
    }
    if (IS_MINI && !needsLeader && !this._conn?._isOpen) {
      const shared = this._servers.pool.newest
      if (shared?._isOpen && !shared.link._wantsSmallFrames)
        try {
          return await ask(shared, this._seenSeq(shared))
        } catch (error) {
          if (isPermanent(error) && !this._servers._mayGainRight(error)) throw error
        }
    }
    for (const backoff = this._servers.backoff(true); wanted(); await backoff.wait()) {
      if (!this._conn?._isOpen || this._conn === failed)
        await (this._opening ??= this._connect().finally(() => (this._opening = null)))
      const conn = this._conn
      if (!conn || conn === failed || !conn._isOpen || (IS_MINI && conn.isDraining)) continue
      const hasNewToken = this._connNumber > earlier
      let hasNoLeader = false
      try {
        conn.unconfirmed++
        return await ask(conn, this._seenSeq(conn), needsLeader || undefined)
      } catch (error) {
        const failure = newFailure(conn.address, kindOf(error), `${conn.address}: ${(error as Error).message}`)
        if (failure.kind === "not_leader" || failure.kind === "no_leader") this._servers._noteFailure(failure, false)
        else if (!isPermanent(error)) conn._fail(error)
        else if (!this._servers._mayGainRight(error) || hasNewToken) throw error
        hasNoLeader = failure.kind === "no_leader"
        failed = conn
      } finally {
        if (!--conn.unconfirmed && this._conn !== conn) conn.close()
      }
      if (needsLeader && hasNoLeader) await askLeader()
    }
    throw notSent("the read was given up") // its caller has left
  }

  /** Replaces `_conn`, unless all callers leave first. The old one closes after its last reply. */
  private async _connect(): Promise<void> {
    const number = ++this._openings
    const conn = await this._servers.open(false, () => [...this._calls].some((waits) => waits()))
    if (!conn) return
    conn._isNeeded = () => this._calls.size > 0
    if (IS_MINI) conn.isIdle = () => !conn.unconfirmed
    if (!this._conn?.unconfirmed) this._conn?.close()
    this._conn = conn
    this._connNumber = number
    this._rowsMax = 1
  }

  private _seenSeq(conn: NodeConnection): number {
    const seenSeq = this._servers.seen.minSeq(conn.lineage)
    if (seenSeq === null) throw new Error(`${conn.address} is behind`)
    return seenSeq
  }

  private async _ask(
    conn: NodeConnection,
    { keys, minSeq = 0, ...fields }: RowQuery,
    seenSeq: number,
    linearizable?: true,
  ): Promise<RowPage> {
    const { seen } = this._servers
    const asked = { log: this._servers.log, ...fields, min_seq: Math.max(minSeq, seenSeq), linearizable }
    const packed = keys && pack(keys)
    const rowsMax = conn.link._wantsSmallFrames ? this._rowsMax : Infinity
    if (!keys) conn._expectsLarge = rowsMax === Infinity
    const { header, body } = await (packed
      ? conn.ask(Kind.rowsGet, { ...asked, crc: crc32c(packed) }, [packed])
      : conn.ask(Kind.rowsScan, { ...asked, limit: Math.min(fields.limit ?? ROWS_MAX, rowsMax) }))
    const { seq, after = null, crc } = header as { seq: number; after?: string | null; crc: number }
    const previous = fields.after ?? ""
    if (crc !== crc32c(body) || (after !== null && compareKeys(after, previous) <= 0)) throw damaged()
    const rows = (unpack(body) as WireRow[]).map(
      ([key, value, seq, timestamp, headers]) => new Row(key, value, seq, BigInt(timestamp), headers),
    )
    if (!keys && rows.length && rowsMax < Infinity)
      this._rowsMax = Math.min(GROWTH_MAX * rowsMax, Math.ceil((2 * FRAME_BYTES * rows.length) / body.length))
    seen.note(conn.lineage, seq)
    seen.confirm(conn.lineage, rows)
    return { rows, seq, after }
  }
}

/** Gives each of `gets` its rows, if the reply to their shared request covers all its keys. Returns the others. */
function shareOut({ rows, seq, after, eras }: Found, gets: Get[]): Get[] {
  const byKey = new Map(rows.map((row) => [row.key, row]))
  const taken = new Set<Row>()
  return gets.filter(([keys, resolve]) => {
    if (after !== null && compareKeys(lastOf(keys)!, after) > 0) return true
    const own: Row[] = []
    for (const key of keys) {
      let row = byKey.get(key)
      if (!row) continue
      // A caller may change its row.
      if (taken.has(row)) row = new Row(key, row.value.slice(), row.seq, row.timestamp, { ...row.headers })
      taken.add(row)
      own.push(row)
    }
    resolve({ rows: own, seq, after: null, eras })
  })
}
