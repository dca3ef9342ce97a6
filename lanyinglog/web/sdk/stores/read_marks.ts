/**
 * How far the user has read each room, on any device. Each shown room watches its own row.
 *
 * A mark is the timestamp of the last line that was read. Unlike a seq, that keeps its meaning after a restore, and
 * when the room moves to another log.
 */
import type { Client, Row } from "../client.js"
import type { ConnectionStore } from "./connection.js"
import { type StoreError, isRefusal } from "./errors.js"
import { FeedStore } from "./feed.js"
import { keepTrying } from "./retries.js"
import type { Scope } from "./scope.js"
import { escapeUser } from "./users.js"

const TABLE = "last-read"
/** The pause between two writes of a mark. A busy room would otherwise cost a write for each line and reader. */
const SAVE_PAUSE_S = 2
/**
 * The option that makes a watch load only the row of its prefix. Without it, the watch of room 7 would first load the
 * marks of the rooms 70 to 79, and so on.
 */
const EXACT_KEY = Symbol.for("exactKey")

interface MarkSnapshot {
  /** The timestamp of the last line that was read. Undefined until the mark is loaded, refused or advanced. */
  readonly mark: bigint | undefined
  readonly error: StoreError | null
}

function laterOf(row: Row | null | undefined, mark: bigint): bigint {
  if (row && /^\d+$/.test(row.text) && BigInt(row.text) > mark) return BigInt(row.text)
  return mark
}

/** Holds a room's mark only while the room is shown, or the mark is being saved. */
export class ReadMarks {
  /**
   * The client that saves marks. `scope` is that of the client, so that a mark is saved also after its room is closed.
   */
  saving: { client: Client; scope: Scope } | undefined
  private readonly _held = new Map<string, ReadMark>()

  constructor(
    readonly connection: ConnectionStore,
    private readonly _user: string,
  ) {}

  /** Returns the store with the mark of `room`. The caller must subscribe to it at once. */
  of(room: string): ReadMark {
    if (!this._held.has(room)) {
      const mark = new ReadMark(this, `${escapeUser(this._user)}.${room}`)
      mark.onStop = () => {
        if (!mark.isSaving) this._held.delete(room)
      }
      this._held.set(room, mark)
    }
    return this._held.get(room)!
  }
}

export class ReadMark extends FeedStore<MarkSnapshot> {
  isSaving = false
  /** The mark's row. It is undefined until it is loaded, and null if there is none. */
  private _row: Row | null | undefined
  /** The mark of this page, which counts before it is saved. */
  private _local: bigint | undefined
  private _isUnsaved = false
  private _saveError: StoreError | null = null

  constructor(
    private readonly _marks: ReadMarks,
    private readonly _key: string,
  ) {
    super(_marks.connection)
  }

  protected async _follow(client: Client, scope: Scope): Promise<void> {
    const watch = client.table(TABLE).watch(this._key, { timeout: Infinity, [EXACT_KEY]: true })
    scope.onEnd(() => watch.close())
    let current: Row | null = null
    for await (const row of watch.current()) {
      if (row.key === this._key) current = row
    }
    if (scope.isEnded) return
    this._setRow(current)
    this._setError(null)
    for await (const row of watch) {
      if (row.key === this._key) this._setRow(row)
    }
  }

  private _setRow(row: Row | null): void {
    this._row = row?.deleted ? null : row
    this._notifySoon()
  }

  /** Repeats what has failed. */
  retry(): void {
    if (this._error) this._restart()
    if (this._saveError) {
      this._saveError = null
      this.advance(this._local!)
    }
  }

  advance(mark: bigint): void {
    this._local = mark
    this._isUnsaved = true
    const { saving } = this._marks
    if (saving && !this.isSaving) void this._save(saving.client, saving.scope)
    this._notify()
  }

  private async _save(client: Client, scope: Scope): Promise<void> {
    this.isSaving = true
    const write = async () => {
      const mark = this._local!
      // A plain put of a device that was offline could move the mark back.
      await client.table(TABLE).update(this._key, (row) => String(laterOf(row, mark)))
      this._setSaveError(null)
    }
    while (this._isUnsaved) {
      this._isUnsaved = false
      await keepTrying(scope, write, (error) => this._setSaveError(error))
      await scope.sleep(SAVE_PAUSE_S)
    }
    this.isSaving = false
    if (!this._scope) this.onStop()
  }

  private _setSaveError(error: StoreError | null): void {
    this._saveError = error
    this._notifySoon()
  }

  protected _forget(): void {
    this._row = undefined
  }

  protected _makeSnapshot(): MarkSnapshot {
    const error = this._error ?? this._saveError
    const isRefused = this._error && isRefusal(this._error)
    if (this._row === undefined && !isRefused) return { mark: this._local, error }
    return { mark: laterOf(this._row, this._local ?? BigInt(0)), error }
  }
}
