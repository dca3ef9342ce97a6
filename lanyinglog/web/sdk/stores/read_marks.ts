/**
 * How far the user has read each room, on any device. All rooms share one watch.
 *
 * A mark is the timestamp of the last line that was read. Unlike a seq, that keeps its meaning after a restore, and
 * when the room moves to another log.
 */
import type { Client, Row } from "../client.js"
import type { ConnectionStore } from "./connection.js"
import { type StoreError, isRefusal } from "./errors.js"
import { keepTrying } from "./retries.js"
import type { Scope } from "./scope.js"
import { TableStore } from "./table.js"
import { escapeUser } from "./users.js"

const TABLE = "last-read"
/** A busy room would otherwise cost a write for each line and reader. */
const SAVE_PAUSE_S = 2

function laterOf(row: Row | null | undefined, mark: bigint): bigint {
  if (row && /^\d+$/.test(row.text) && BigInt(row.text) > mark) return BigInt(row.text)
  return mark
}

export class ReadMarks extends TableStore {
  private readonly _keyPrefix: string
  /** The marks of this page, which count before they are saved. */
  private readonly _local = new Map<string, bigint>()
  private readonly _unsavedRooms = new Set<string>()
  private readonly _savingRooms = new Set<string>()
  private readonly _saveErrors = new Map<string, StoreError>()
  private _saving: { client: Client; scope: Scope } | undefined

  constructor(connection: ConnectionStore, user: string) {
    const keyPrefix = `${escapeUser(user)}.`
    super(connection, TABLE, keyPrefix)
    this._keyPrefix = keyPrefix
  }

  /** `scope` is that of the client, so that a mark is saved also after its room is closed. */
  saveWith(client: Client, scope: Scope): void {
    this._saving = { client, scope }
  }

  /** Undefined until the marks are loaded or refused. */
  markOf(room: string): bigint | undefined {
    const { rows, isLoaded, error } = this.getSnapshot()
    const isRefused = error && isRefusal(error)
    if (!isLoaded && !isRefused) return this._local.get(room)
    const key = this._keyPrefix + room
    const row = rows.find((row) => row.key === key)
    return laterOf(row, this._local.get(room) ?? BigInt(0))
  }

  errorOf(room: string): StoreError | null {
    return this.getSnapshot().error ?? this._saveErrors.get(room) ?? null
  }

  /** Repeats what has failed for `room`. */
  retry(room: string): void {
    if (this._error) this._restart()
    if (this._saveErrors.delete(room)) this.advance(room, this._local.get(room)!)
  }

  advance(room: string, mark: bigint): void {
    this._local.set(room, mark)
    this._unsavedRooms.add(room)
    if (this._saving && !this._savingRooms.has(room)) void this._save(room, this._saving.client, this._saving.scope)
  }

  private async _save(room: string, client: Client, scope: Scope): Promise<void> {
    this._savingRooms.add(room)
    const write = async () => {
      const mark = this._local.get(room)!
      // A plain put of a device that was offline could move the mark back.
      await client.table(TABLE).update(this._keyPrefix + room, (row) => String(laterOf(row, mark)))
      if (this._saveErrors.delete(room)) this._notifySoon()
    }
    while (this._unsavedRooms.delete(room)) {
      await keepTrying(scope, write, (error) => {
        this._saveErrors.set(room, error)
        this._notifySoon()
      })
      await scope.sleep(SAVE_PAUSE_S)
    }
    this._savingRooms.delete(room)
  }
}
