/**
 * Reads rows that need several pages as of one seq, that of the last page.
 *
 * Each page is as of a seq of its own. So it buffers the pages, and then applies the log's changes between the first
 * page's seq and the last one's. Nothing is repeated: if those changes are gone, the read fails.
 */
import { toText } from "../codec.js"
import { Cursor } from "../consumer/cursor.js"
import { LogSubscription } from "../consumer/log_subscription.js"
import { LanyingError, badRequest, unavailable } from "../errors.js"
import { type Lineage, rewound, sharedWith } from "../lineage.js"
import type { Servers } from "../network/discovery.js"
import { Row, type RowPage, compareKeys, tableTopic } from "../rows.js"

const BUFFER_BYTES_MAX = 256 << 20
/** About what the objects of a row take in memory, beside their content. */
const ROW_OVERHEAD_BYTES = 200

/** A page, and the eras of the log that it was read from. */
export type ReadResult = [RowPage, Lineage]
/** The rows of `table` whose keys begin with `prefix`, and are among `keys` if that is given. */
export interface Selection {
  table: string
  prefix: string
  keys?: Set<string>
}

/** Returns the rows of the page `first` and of all later pages, which `readAfter` reads, sorted by key. */
export async function atOneSeq(
  servers: Servers,
  { table, prefix, keys }: Selection,
  first: ReadResult,
  readAfter: (after: string) => Promise<ReadResult>,
  timeout: number,
): Promise<Row[]> {
  const buffer = new RowBuffer()
  let [page, eras] = first
  const firstSeq = page.seq
  let changes: LogSubscription | undefined
  try {
    for (buffer.addPage(page); page.after !== null; buffer.addPage(page)) {
      const [next, nextEras] = await readAfter(page.after)
      const shared = sharedWith(eras, nextEras) ?? 0
      if (shared < page.seq) throw rewound(page.seq, shared)
      page = next
      eras = nextEras
    }
    if (page.seq === firstSeq) return buffer.sorted()
    const cursor = cursorOfChanges(table, prefix, firstSeq, page.seq, eras)
    changes = new LogSubscription(servers, cursor, timeout)
    for (;;) {
      await changes.fill()
      const messages = changes.takeAll()
      if (!messages.length) break
      servers.seen.confirm(cursor.lineage, messages)
      for (const { key, payload, seq, timestamp, headers } of messages) {
        const text = toText(key!)
        if (!keys || keys.has(text)) buffer.apply(new Row(text, payload, seq, timestamp, headers))
      }
    }
    if (cursor.until! < page.seq) throw rewound(page.seq, cursor.until!)
    if (!cursor.isDone) throw unavailable("the client is closed", "definite")
    return buffer.sorted()
  } catch (error) {
    const { code, message, hint } = error as LanyingError
    if (code !== "trimmed" && code !== "rewound") throw error
    throw new LanyingError(code, namingPage(message), "definite", hint)
  } finally {
    changes?.close()
  }
}

/** A cursor for the changes after the seq `after`. A restore lowers its `until`. */
export function cursorOfChanges(table: string, prefix: string, after: number, until: number | null, eras: Lineage) {
  const cursor = new Cursor([tableTopic(table)], { seq: after + 1 }, until, eras)
  cursor.keyPrefix = prefix
  cursor.markBegun()
  cursor.endsWithLog = until !== null
  return cursor
}

const namingPage = (why: string) =>
  `the rows can't be read as of one seq, because ${why}: read with page(), which streams them`

/** The rows so far. Throws `bad_request` beyond `BUFFER_BYTES_MAX`. */
class RowBuffer {
  private readonly _paged: Row[] = []
  /** The last change of each key. */
  private readonly _changes = new Map<string, Row>()
  private _bytes = 0

  addPage({ rows }: RowPage): void {
    for (const row of rows) {
      this._grow(sizeOf(row))
      this._paged.push(row)
    }
  }

  apply(change: Row): void {
    const replaced = this._changes.get(change.key)
    this._grow(sizeOf(change) - (replaced ? sizeOf(replaced) : 0))
    this._changes.set(change.key, change)
  }

  private _grow(bytes: number): void {
    this._bytes += bytes
    if (this._bytes > BUFFER_BYTES_MAX)
      throw badRequest(namingPage(`they take more than ${BUFFER_BYTES_MAX >> 20} MiB`))
  }

  sorted(): Row[] {
    if (!this._changes.size) return this._paged
    const rows: Row[] = []
    const added = new Map(this._changes)
    for (const row of this._paged) {
      rows.push(added.get(row.key) ?? row)
      added.delete(row.key)
    }
    for (const row of added.values()) rows.push(row)
    if (added.size) rows.sort((left, right) => compareKeys(left.key, right.key))
    return rows.filter((row) => !row.deleted)
  }
}

function sizeOf({ key, value, headers }: Row): number {
  let size = ROW_OVERHEAD_BYTES + key.length + value.length
  for (const name in headers) size += name.length + headers[name].length
  return size
}
