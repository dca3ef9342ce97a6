/** The current rows of a table. While it loads them again, it shows the earlier ones, and never a part of the new. */
import type { Client, Row } from "../client.js"
import type { ConnectionStore } from "./connection.js"
import { storeError } from "./errors.js"
import { type FeedSnapshot, FeedStore } from "./feed.js"
import type { Scope } from "./scope.js"

const ROWS_MAX = 100_000

export interface TableSnapshot extends FeedSnapshot {
  /** The current rows, sorted by key. */
  readonly rows: readonly Row[]
  readonly isLoaded: boolean
}

export class TableStore extends FeedStore<TableSnapshot> {
  private _rows: Map<string, Row> | undefined

  constructor(
    connection: ConnectionStore,
    private readonly _name: string,
    private readonly _prefix: string,
  ) {
    super(connection)
  }

  protected async _follow(client: Client, scope: Scope): Promise<void> {
    const watch = client.table(this._name).watch(this._prefix, { timeout: Infinity })
    scope.onEnd(() => watch.close())
    const rows = new Map<string, Row>()
    for await (const row of watch.current()) this._apply(row, rows)
    if (scope.isEnded) return
    this._rows = rows
    this._setError(null)
    for await (const row of watch) {
      this._apply(row, rows)
      this._notifySoon()
    }
  }

  private _apply(row: Row, rows: Map<string, Row>): void {
    if (row.deleted) rows.delete(row.key)
    else if (rows.size < ROWS_MAX || rows.has(row.key)) rows.set(row.key, row)
    else throw storeError("too_many_rows", `${this._name} has more than ${ROWS_MAX} rows: pass a longer prefix`)
  }

  protected _forget(): void {
    this._rows = undefined
  }

  protected _makeSnapshot(): TableSnapshot {
    const rows = [...(this._rows?.values() ?? [])].sort((row, other) => (row.key < other.key ? -1 : 1))
    return { rows, isLoaded: !!this._rows, error: this._error, retry: this._retry }
  }
}
