/**
 * Watches: every current row of a table, and then each change.
 *
 * A port of `client/tables/watch.py`, which explains the three phases: scan, catch up to the last page's seq, follow.
 */
import { toText, lastOf } from "../codec.js"
import type { Cursor } from "../consumer/cursor.js"
import { nextTurn, wake } from "../network/backoff.js"
import { type Servers } from "../network/discovery.js"
import { type LanyingError, badRequest } from "../errors.js"
import { type Lineage, rewound, sharedWith } from "../lineage.js"
import { LogSubscription } from "../consumer/log_subscription.js"
import type { RowReader } from "./row_reader.js"
import { Row, compareKeys } from "../rows.js"
import { cursorOfChanges } from "./snapshot.js"

export interface WatchOptions {
  /**
   * Called if retention or a restore has overtaken the watch. It must forget all rows, because the current ones follow
   * again. Without it the loop throws `trimmed` or `rewound`, and may be started again.
   */
  onReset?: () => unknown
  /** Seconds without a usable node after which reading fails. In a browser the default is no limit. */
  timeout?: number
  /**
   * @internal For the stores: the current rows are only that of the prefix itself. Changes of longer keys still follow,
   * because a node selects them by prefix. The key is a symbol, which keeps it out of the public options.
   */
  [exactKey: symbol]: boolean
}

/** A table's current rows, and then each change. Use `for await`; leaving the loop closes it. */
export class Watch implements AsyncIterableIterator<Row> {
  /** The last key and the seq of each page so far. Pages with the same seq are merged. */
  private _pages: [after: string | null, seq: number][] = []
  private _eras: Lineage = []
  private _hasCaughtUp = false
  private _changes: [LogSubscription, Cursor] | null = null
  /** The rows that are received and not yet returned, the next one last. */
  private _rows: Row[] = []
  private _rowsAreChanges = false
  private _isRead = false
  private _closed = false

  /** @internal */
  constructor(
    private readonly _servers: Servers,
    private readonly _reader: RowReader,
    private readonly _table: string,
    private readonly _prefix: string,
    private readonly _timeout: number,
    private readonly _onReset?: () => unknown,
    private readonly _isExact?: boolean,
  ) {
    _servers.enter(this)
  }

  /** Whether the current rows have all been returned, so that only changes follow. False again after a reset. */
  get isCurrent(): boolean {
    return this._hasCaughtUp && (this._rowsAreChanges || !this._rows.length)
  }

  /** Yields rows until `isCurrent`, without waiting for changes. Iterate over the watch itself to continue. */
  async *current(): AsyncGenerator<Row, void, undefined> {
    if (this._closed) await nextTurn()
    while (!this.isCurrent && !this._closed)
      if (this._rows.length) yield this._rows.pop()!
      else await this._fill()
  }

  [Symbol.asyncIterator](): this {
    return this
  }
  async next(): Promise<IteratorResult<Row, undefined>> {
    if (this._closed) await nextTurn()
    while (!this._rows.length && !this._closed) await this._fill()
    return this._closed ? { done: true, value: undefined } : { done: false, value: this._rows.pop()! }
  }
  async return(): Promise<IteratorResult<Row, undefined>> {
    this.close()
    return { done: true, value: undefined }
  }

  /**
   * Reads the next page or the next changes into `_rows`, which may stay empty. After a trim or a restore it starts
   * again.
   */
  private async _fill(): Promise<void> {
    if (this._isRead) throw badRequest("a watch has one reader at a time")
    this._isRead = true
    this._rowsAreChanges = this._hasCaughtUp
    try {
      this._rows = (await (lastOf(this._pages)?.[0] === null ? this._readChanges() : this._readPage())).reverse()
    } catch (error) {
      if (this._closed) return
      if (!/^(trimmed|rewound)$/.test((error as LanyingError).code)) throw error
      await this._startAgain(error as LanyingError)
    } finally {
      this._isRead = false
    }
  }

  private async _readPage(): Promise<Row[]> {
    const [after, before] = lastOf(this._pages) ?? [null, 0]
    const wanted = this._isExact ? { keys: [this._prefix] } : { prefix: this._prefix, after }
    const query = { table: this._table, ...wanted }
    const [page, eras] = await this._reader.readPage(query, this._timeout, () => !this._closed)
    const shared = sharedWith(this._eras, eras) ?? 0
    if (shared < before) throw rewound(before, shared)
    if (page.seq === before) this._pages.pop()
    // A row that fills its page makes the node name a next one, but no key follows the only key of a get.
    const nextAfter = this._isExact ? null : page.after
    this._pages.push([nextAfter, page.seq])
    this._eras = eras
    this._hasCaughtUp = nextAfter === null && this._pages.length === 1
    return page.rows
  }

  private async _readChanges(): Promise<Row[]> {
    const lastSeq = lastOf(this._pages)![1]
    const [subscription, cursor] = (this._changes ??= this._subscribe(lastSeq))
    await subscription.fill()
    const messages = subscription.takeAll()
    if ((cursor.until ?? lastSeq) < lastSeq) throw rewound(lastSeq, cursor.until!)
    if (!messages.length) {
      this._hasCaughtUp = true
      this._changes = null
      return []
    }
    this._servers.seen.confirm(cursor.lineage, messages)
    const changes = messages.map(
      (message) => new Row(toText(message.key!), message.payload, message.seq, message.timestamp, message.headers),
    )
    return changes.filter(({ key, seq }) => seq > lastSeq || seq > this._seqOfPage(key))
  }

  /** The seq of the page that covered `key`. */
  private _seqOfPage(key: string): number {
    let [low, high] = [0, this._pages.length - 1]
    while (low < high) {
      const middle = (low + high) >> 1
      if (compareKeys(key, this._pages[middle][0]!) > 0) low = middle + 1
      else high = middle
    }
    return this._pages[low][1]
  }

  private _subscribe(lastSeq: number): [LogSubscription, Cursor] {
    const [after, until] = this._hasCaughtUp ? [lastSeq, null] : [this._pages[0][1], lastSeq]
    const cursor = cursorOfChanges(this._table, this._prefix, after, until, this._eras)
    return [new LogSubscription(this._servers, cursor, this._timeout), cursor]
  }

  private async _startAgain(error: LanyingError): Promise<void> {
    const [subscription, cursor] = this._changes ?? []
    // A scan at a node that lags behind the trim would be overtaken again.
    if (error.code === "trimmed") this._servers.seen.note(cursor!.lineage, Number(error.hint) - 1)
    subscription?.close()
    this._changes = null
    this._pages = []
    this._hasCaughtUp = false
    if (!this._onReset) throw error
    await this._onReset()
  }

  close(): void {
    this._closed = true
    this._servers.resources.delete(this)
    this._changes?.[0].close()
    wake()
  }
}
