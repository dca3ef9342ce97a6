/** `Table`: the newest value for each key. Changes are published like messages, and any node answers reads. */
import { type Draft, type Payload, keptHeaders } from "../batch.js"
import { lastOf } from "../codec.js"
import { type Condition, conditionOf, incrementOf } from "../conditions.js"
import { Kind } from "../network/connection.js"
import { HAS_BEGUN, Need, type Servers, hasBegun, isPermanent } from "../network/discovery.js"
import { LanyingError, badRequest, checkList, checkOptions, unavailable } from "../errors.js"
import type { Ack } from "../producer/publisher.js"
import type { RowReader } from "./row_reader.js"
import {
  type Change,
  type PutOptions,
  ROWS_MAX,
  type Row,
  type RowPage,
  changeDraft,
  checkKey,
  compareKeys,
  tableTopic,
} from "../rows.js"
import { type ReadResult, atOneSeq } from "./snapshot.js"
import type { RowUpdates } from "./updates.js"
import { Watch, type WatchOptions } from "./watch.js"

/** What the function of `Table.update` returns to delete the row. */
export const DELETE: unique symbol = Symbol.for("lanyinglog.DELETE")

export interface WriteOptions {
  /** Throws `Conflict`, and changes nothing, unless the row has this seq, or for 0 does not exist. */
  ifSeq?: number
  timeout?: number
}
export interface IncrementOptions {
  /** Throws `Conflict`, and changes nothing, if the sum would be below this. */
  min?: number | bigint
  timeout?: number
}
export interface ReadOptions {
  /**
   * With false, the read is causal, and needs no leader. It includes all that this client has written or read before,
   * and the commits of its jobs and messages, but may lack other clients' latest writes.
   */
  linearizable?: boolean
  /** Includes every write up to this seq, for example one that another program has passed on. */
  minSeq?: number
  timeout?: number
}

/** @internal A client's readers, one for each kind of read. */
export interface Readers {
  _causal: RowReader
  _linearizable: RowReader
}

/**
 * A replicated key-value store with a change feed. Gets and scans are linearizable by default: they include every write
 * that was acknowledged to any client before the call. Without a leader, they wait and fail as writes do.
 */
export class Table {
  /** @internal */
  constructor(
    readonly name: string,
    private readonly _servers: Servers,
    private readonly _readers: Readers,
    private readonly _publish: (drafts: Draft[], options?: WriteOptions, conditions?: Condition[]) => Promise<Ack[]>,
    private readonly _timeout: number,
    private readonly _updates: RowUpdates,
  ) {
    tableTopic(name)
  }

  /** Sets the row of `key`. It is durable, ordered and retried as in `publish`, with the same errors. */
  async put(key: string, value: Payload, options?: PutOptions & WriteOptions): Promise<Ack> {
    checkOptions(options, "headers ifSeq timeout")
    return this._change({ table: this.name, key, value, headers: options?.headers }, options)
  }

  /** Deletes the row of `key`, if there is one. */
  async delete(key: string, options?: WriteOptions): Promise<Ack> {
    checkOptions(options, "ifSeq timeout")
    return this._change({ table: this.name, key, delete: true }, options)
  }

  private async _change(change: Change, options?: WriteOptions): Promise<Ack> {
    const conditions = conditionOf(options, "ifSeq", { table: this.name, key: change.key })
    return (await this._publish([changeDraft(change)], options, conditions))[0]
  }

  /**
   * Adds `by`, or 1, to the whole number in the row, and returns the sum that this call made, as a bigint if `by` is
   * one. A missing row counts as 0. Throws `sum_unknown` if it has added, but can't tell the sum.
   */
  increment(key: string, by?: number, options?: IncrementOptions): Promise<number>
  increment(key: string, by: bigint, options?: IncrementOptions): Promise<bigint>
  async increment(key: string, by?: number | bigint, options: IncrementOptions = {}): Promise<number | bigint> {
    const { timeout = this._timeout, ...floor } = checkOptions(options, "min timeout")
    const [draft, increment] = incrementOf(this.name, key, by, floor)
    const [ack] = await this._publish([draft], { timeout }, [increment])
    try {
      // The log has the increment as a put of its sum. client/tables/sums.py gives the reasons.
      const query = { table: this.name, keys: [key], put_seq: ack.seq }
      const [{ rows }] = await this._readers._causal.readPage(query, timeout)
      const put = rows.find((row) => row.timestamp === ack.timestamp)
      if (!put) throw new Error("the log no longer has its message")
      if (typeof by === "bigint") return BigInt(put.text)
      if (!Number.isSafeInteger(Number(put.text))) throw new Error(`${put.text} needs a bigint`)
      return Number(put.text)
    } catch (error) {
      const message = `the increment is stored, but its sum is unknown: ${(error as Error).message}`
      throw new LanyingError("sum_unknown", message, "unknown")
    }
  }

  /**
   * Sets the row to `change(row)`, and starts again if another writer comes in between. `change` gets null if there is
   * no row, and returns `DELETE` to delete it. It may be called several times. If it throws, or returns undefined or
   * null, nothing is written. The row keeps its headers, unless `headers` replaces them. Throws `Conflict` if no attempt
   * wins within `timeout`. A client's updates of one row take turns.
   */
  async update(
    key: string,
    change: (row: Row | null) => Payload | typeof DELETE | Promise<Payload | typeof DELETE>,
    options: PutOptions & { timeout?: number } = {},
  ): Promise<Ack> {
    checkOptions(options, "headers timeout")
    return this._updates.run(this, key, options.timeout, async (row) => {
      const value = await change(row)
      if (value == null)
        throw new TypeError(`the function of update returned ${value}: return the new value, or DELETE`)
      const subject = { table: this.name, key }
      let write: Change = { ...subject, delete: true }
      if (value !== DELETE)
        write = { ...subject, value, headers: options.headers ?? keptHeaders(row?.headers ?? {}, value) }
      const draft = changeDraft(write)
      return async (publish) => (await publish([draft], [{ ...subject, seq: row?.seq ?? 0 }]))[0]
    })
  }

  /** Deletes all rows, a page at a time, and returns their number. Rows that others put meanwhile may stay. */
  async drop(options: { timeout?: number } = {}): Promise<number> {
    checkOptions(options, "timeout")
    const failing = this._servers._failFast(Need.write)
    if (failing) return failing
    const step = { ...options, [HAS_BEGUN]: true }
    for (let count = 0, after: string | null = null; ;) {
      const page: RowPage = await this.page("", { ...step, after, linearizable: after === null })
      const deletes = page.rows.map(({ key }) => changeDraft({ table: this.name, key, delete: true }))
      if (deletes.length && !count) await this._announceDrop(options.timeout)
      if (deletes.length) await this._publish(deletes, step)
      count += deletes.length
      after = page.after
      if (after === null) return count
    }
  }

  /** Tells the leader of a drop, for the audit trail. It goes unrecorded if the client may write only some rows. */
  private async _announceDrop(timeout = this._timeout): Promise<void> {
    try {
      await this._servers.ask(
        Kind.ask,
        { verb: "announce", arguments: { change: "table_drop", name: this.name } },
        timeout,
      )
    } catch (error) {
      if (!isPermanent(error)) throw error
    }
  }

  /** Returns the row of `key`, or null. Concurrent gets share requests. */
  async get(key: string, options: ReadOptions = {}): Promise<Row | null> {
    const keys = [checkKey(key)]
    const { rows } = await this._read(options, (reader, minSeq, timeout) =>
      reader.get(this.name, keys, minSeq, timeout),
    )
    return rows[0] ?? null
  }

  /**
   * Returns the rows of those `keys` that have one, all as of one seq. Beyond 1,000 keys or 256 KiB it works as `scan`
   * does, and has the same errors. Concurrent calls share requests, even with `get`.
   */
  async getMany(keys: Iterable<string>, options: ReadOptions = {}): Promise<Map<string, Row>> {
    const wanted = Array.from(new Set(checkList("keys", keys)), (key) => checkKey(key)).sort(compareKeys)
    const rows = await this._read(options, async (firstReader, minSeq, timeout) => {
      if (!wanted.length) return []
      let covered = 0 // how many of the keys have been read
      const readNext = async (reader: RowReader): Promise<ReadResult> => {
        const some = wanted.slice(covered, covered + ROWS_MAX)
        const { rows, seq, after, eras } = await reader.get(this.name, some, minSeq, timeout)
        covered += some.filter((key) => after === null || compareKeys(key, after) <= 0).length || some.length
        return [{ rows, seq, after: covered < wanted.length ? wanted[covered - 1] : null }, eras]
      }
      const first = await readNext(firstReader)
      if (first[0].after === null) return first[0].rows
      const selection = { table: this.name, prefix: commonPrefix(wanted[0], lastOf(wanted)!), keys: new Set(wanted) }
      return atOneSeq(this._servers, selection, first, () => readNext(this._readers._causal), timeout)
    })
    return new Map(rows.map((row) => [row.key, row]))
  }

  /** Returns up to `limit` rows whose keys begin with `prefix`. Unless its `after` is null, pass that to continue. */
  async page(prefix = "", options: ReadOptions & { after?: string | null; limit?: number } = {}): Promise<RowPage> {
    const { after = null, limit = ROWS_MAX } = options
    checkKey(prefix, 0)
    checkKey(after ?? "", 0)
    if (!(Number.isInteger(limit) && limit >= 1 && limit <= ROWS_MAX))
      throw badRequest(`a page has 1 to ${ROWS_MAX} rows, not ${limit}`)
    const [page] = await this._read(
      options,
      (reader, minSeq, timeout) => reader.readPage({ table: this.name, prefix, after, limit, minSeq }, timeout),
      " after limit",
    )
    return page
  }

  /**
   * Yields the rows whose keys begin with `prefix`, sorted by key, all as of one seq. It reads all rows before it yields
   * the first, and throws `bad_request` if they take more than 256 MiB. To stream them, use `page`. It throws `trimmed`
   * or `rewound` if retention or a restore removes changes that were made during the scan.
   */
  async *scan(prefix = "", options: ReadOptions = {}): AsyncGenerator<Row, void, undefined> {
    const selection = { table: this.name, prefix: checkKey(prefix, 0) }
    yield* await this._read(options, async (reader, minSeq, timeout) => {
      const first = await reader.readPage({ ...selection, after: null, minSeq }, timeout)
      if (first[0].after === null) return first[0].rows
      // A causal read is no older than the first page.
      const readAfter = (after: string) => this._readers._causal.readPage({ ...selection, after }, timeout)
      return atOneSeq(this._servers, selection, first, readAfter, timeout)
    })
  }

  /** Yields every current row whose key begins with `prefix`, and then each change. `row.deleted` marks a delete. */
  watch(prefix = "", options: WatchOptions = {}): Watch {
    checkOptions(options, "onReset timeout")
    const { onReset, timeout = this._servers.isWeb ? Infinity : this._timeout } = options
    const isExact = options[Symbol.for("exactKey")]
    return new Watch(this._servers, this._readers._causal, this.name, checkKey(prefix, 0), timeout, onReset, isExact)
  }

  /** Checks the options of a read, and runs it with the reader that they choose. `others` are its further options. */
  private async _read<T>(
    options: ReadOptions,
    read: (reader: RowReader, minSeq: number, timeout: number) => Promise<T>,
    others = "",
  ): Promise<T> {
    checkOptions(options, `linearizable minSeq timeout${others}`)
    const { linearizable, minSeq = 0, timeout = this._timeout } = options
    if (!Number.isSafeInteger(minSeq) || minSeq < 0) throw badRequest(`minSeq must be a seq, not ${minSeq}`)
    const isCausal = linearizable === false
    const reader = isCausal ? this._readers._causal : this._readers._linearizable
    const failing = !hasBegun(options) && this._servers._failFast(isCausal ? Need.anyNode : Need.leader)
    try {
      return await (failing || read(reader, minSeq, timeout))
    } catch (error) {
      // Calls such as `update` name the option, so their callers, who can't pass it, do not get this advice.
      const { code, message } = error as LanyingError
      if (code !== "unavailable" || linearizable != null || this._servers._isClosed) throw error
      throw unavailable(`${message}. With linearizable: false, a read needs no leader, but may be stale`, "definite")
    }
  }
}

/** The longest text with which both keys begin. It does not end within a surrogate pair. */
function commonPrefix(first: string, last: string): string {
  let prefix = ""
  for (const character of first) {
    if (!last.startsWith(character, prefix.length)) break
    prefix += character
  }
  return prefix
}
