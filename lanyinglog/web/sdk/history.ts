/** Pages of history, and counts of messages (docs/history.md). A port of `client/history.py`. */
import { type Message, badBatch, checkFilter, decodeRun } from "./batch.js"
import { crc32c, pack } from "./codec.js"
import { Kind, type NodeConnection } from "./network/connection.js"
import { readPush } from "./consumer/cursor.js"
import { Need, type Servers } from "./network/discovery.js"
import { type LanyingError, badRequest, checkOptions, described } from "./errors.js"
import { FRAME_BYTES } from "./network/link.js"
import type { Logs } from "./logs.js"
import { RowReader } from "./tables/row_reader.js"

const PAGE_MESSAGES_MAX = 1_000
const PAGE_BYTES = 1 << 20
const COUNT_MAX = 100_000
/** Filters in one request for counts, and in one query. */
const COUNT_FILTERS_MAX = 100
const FILTERS_MAX = 64

/** Consecutive matching messages, the oldest first. */
export interface HistoryPage {
  messages: Message[]
  /** A position to pass as `before` to `history`, which then returns the page before this one. */
  before: string
  /** A position to pass as `start` to `subscribe`, which then delivers everything after this page. */
  next: string
  /** Whether older matching messages may follow. False if the log has none. */
  more: boolean
  /** Whether `more` is false because retention has removed older messages. */
  trimmed: boolean
}
export interface HistoryOptions {
  limit?: number
  /** Where the page ends, exclusive: a seq, or the `before` of a page. */
  before?: string | number | null
  timeout?: number
}
export interface CountOptions {
  /** The number at which counting stops, so a count that equals it means at least that many. Without it, a count is exact. */
  limit?: number
  timeout?: number
}
type Query = [filters: string[], after: number]

// A frame with a field out of range would end the connection, which other reads share.
function checked(name: string, value: number, least: number, most = Number.MAX_SAFE_INTEGER): number {
  if (Number.isInteger(value) && value >= least && value <= most) return value
  throw badRequest(`${name} must be a whole number from ${least} to ${most}, not ${described(value)}`)
}
function filtersOf(filter: string | string[]): string[] {
  const filters = [filter].flat()
  checked("the number of filters", filters.length, 1, FILTERS_MAX)
  return filters.map(checkFilter)
}

/**
 * Reads pages of history and counts for a client. In each method, `only` is the log that the client is bound to, if
 * any.
 */
export class HistoryReads {
  private readonly _readers = new WeakMap<Servers, RowReader>()

  /** Takes the reader of the client's tables, whose connection the reads of `main` share. */
  constructor(
    private readonly _logs: Logs,
    rowReader: RowReader,
    private readonly _timeout: number,
  ) {
    this._readers.set(_logs.main, rowReader)
  }

  async readPage(filter: string | string[], options: HistoryOptions, only?: string): Promise<HistoryPage> {
    checkOptions(options, "limit before timeout")
    const { limit = 50, before = null, timeout = this._timeout } = options
    const filters = filtersOf(filter)
    if (before !== null && !/^[\w.:@-]{1,99}$/.test(`${before}`))
      throw badRequest(`before is a seq, or the before of a page, not ${described(before)}`)
    const asked = { filters, limit: checked("limit", limit, 1, PAGE_MESSAGES_MAX), before: before?.toString() }
    let undecodable = 0
    const ask = async (conn: NodeConnection, head: { log: string }) => {
      const bytes = (conn._expectsLarge = !conn.link._wantsSmallFrames) ? PAGE_BYTES : 2 * FRAME_BYTES
      const frame = await conn.ask(Kind.history, { ...head, ...asked, bytes })
      const { prev, items } = readPush(frame)
      const { last, end, before, next } = frame.header as { last: number; end: string; before: string; next: string }
      const messages = items.flatMap(({ run, firstSeq, timestamp }) => {
        try {
          return decodeRun(run, firstSeq, timestamp).filter(({ seq }) => seq > prev && seq <= last)
        } catch (error) {
          if (undecodable === firstSeq) throw badBatch(`the messages at seq ${firstSeq} can't be read`)
          undecodable = firstSeq // it may have been damaged on its way, so another node is asked
          throw error
        }
      })
      for (const message of messages) message.log = head.log
      const page = { messages, before, next, more: end === "full" || end === "searching", trimmed: end === "trimmed" }
      return [page, last] as [HistoryPage, number]
    }
    return this._routed(only, timeout, (logOf) => this._read(logOf(filters), only, timeout, ask))
  }

  /** The count of each filter after its seq. It makes as many requests as their number and their logs need. */
  async readCounts(asked: [string | string[], number][], options: CountOptions, only?: string): Promise<number[]> {
    const { limit = COUNT_MAX, timeout = this._timeout } = checkOptions(options, "limit timeout")
    checked("limit", limit, 1, COUNT_MAX)
    const queries = asked.map(([filter, after]): Query => [filtersOf(filter), checked("after", after, 0)])
    return this._routed(only, timeout, async (logOf) => {
      const logs = queries.map(([filters]) => logOf(filters))
      const found = new Map<Query, number>()
      for (const log of new Set(logs))
        for (const rest = queries.filter((_, at) => logs[at] === log); rest.length;) {
          const part = rest.splice(0, COUNT_FILTERS_MAX) // only a query that comes alone has several filters
          const packed = pack(part)
          const counts = await this._read(log, only, timeout, async (conn, head) => {
            const { header } = await conn.ask(Kind.count, { ...head, limit, crc: crc32c(packed) }, [packed])
            return [header.counts as number[], header.last as number]
          })
          const stopped = options.limit === undefined && part[counts.indexOf(COUNT_MAX)]
          if (stopped)
            throw badRequest(
              `${stopped[0]} has ${COUNT_MAX} messages or more, which is too many for an exact count: ` +
                "give a limit, or count after a later seq",
            )
          part.forEach((query, at) => found.set(query, counts[at]))
        }
      return queries.map((query) => found.get(query)!)
    })
  }

  /**
   * Calls `read` with a function that gives the one log of some filters. Calls it again if the routes turn out to have
   * changed.
   */
  private async _routed<T>(
    only: string | undefined,
    timeout: number,
    read: (logOf: (filters: string[]) => string) => Promise<T>,
  ): Promise<T> {
    if (only) await this._logs.find([only], timeout)
    for (;;) {
      const { routes } = this._logs
      try {
        return await read((filters) => {
          const logs = only ? [only] : routes.logsOf(filters)
          if (logs.length < 2) return logs[0]
          throw badRequest(
            `history and counts read one log, but ${filters} spans the logs ${logs.join(" and ")}: ` +
              "narrow the filter, or use client.log(name)",
          )
        })
      } catch (error) {
        const { code } = error as LanyingError
        if (code === "wrong_log") await this._logs.refresh()
        if (!/_log$/.test(code) || routes === this._logs.routes) throw error
      }
    }
  }

  /**
   * Runs the read `ask` on a node of `log`, with retries. `ask` gets the fields that each request has, and returns its
   * result with the seq as of which that holds.
   */
  private _read<T>(
    log: string,
    only: string | undefined,
    timeout: number,
    ask: (conn: NodeConnection, head: { log: string }) => Promise<[T, number]>,
  ): Promise<T> {
    const servers = this._logs._serversOf(log)
    const failing = servers._failFast(Need.leader) // a node that has none refuses these reads
    if (failing) return failing
    const reader = this._readers.get(servers) ?? new RowReader(servers)
    this._readers.set(servers, reader)
    return reader.read(timeout, async (conn, seenSeq) => {
      const head = { log, bound: !!only, min_seq: seenSeq }
      const [result, last] = await ask(conn, head)
      servers.seen.note(conn.lineage, last)
      return result
    })
  }
}
