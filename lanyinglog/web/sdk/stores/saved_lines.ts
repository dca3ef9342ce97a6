/**
 * One user's unsent lines of one room, in a storage that tabs share.
 *
 * `localStorage` has no transactions, and Web Locks neither exist everywhere nor make another tab's write visible. So
 * each fact has a key of its own, and no tab rewrites a list. After `lanyinglog:line USER ROOM `, the keys are:
 *
 *     NAME               the line
 *     NAME attempt TAB   when that tab began an attempt that may have stored the line
 *     NAME stopped       the error after which no tab sends the line again
 *
 * The methods throw what the storage throws.
 */
import { type StoreError, storeError } from "./errors.js"
import { newName } from "./line.js"
import { escapeUser } from "./users.js"

/** The part of `localStorage` that the stores use. It must be synchronous. */
export interface LineStorage {
  readonly length: number
  key(index: number): string | null
  getItem(key: string): string | null | undefined
  setItem(key: string, value: string): void
  removeItem(key: string): void
}

export interface TypedLine {
  readonly name: string
  readonly text: string
  /**
   * Its place in the queue, above that of each line that was waiting when this one was typed. A clock could step back.
   */
  readonly order: number
  readonly typedAtMs: number
}

export interface SavedLine extends TypedLine {
  /** The earliest attempt of another tab or an earlier page that may have stored it, or `Infinity`. */
  othersAttemptAtMs: number
  stoppedBy: StoreError | null
}

const prefixOfUser = (user: string) => `lanyinglog:line ${escapeUser(user)} `

export function keysOf(storage: LineStorage): string[] {
  return Array.from({ length: storage.length }, (_, index) => storage.key(index) ?? "")
}

/** The rooms in which these `keys` have lines of `user`. */
export function roomsOfKeys(keys: string[], user: string): Set<string> {
  const prefix = prefixOfUser(user)
  return new Set(keys.filter((key) => key.startsWith(prefix)).map((key) => key.split(" ")[2]))
}

export class SavedLines {
  private readonly _prefix: string
  private readonly _tab = newName()

  constructor(
    private readonly _storage: LineStorage,
    user: string,
    room: string,
  ) {
    this._prefix = `${prefixOfUser(user)}${room} `
  }

  /** Reads the lines from the storage, by name. It skips what is no line. */
  load(): Map<string, SavedLine> {
    const lines = new Map<string, SavedLine>()
    for (const key of this._keys()) {
      const [name, kind, tab] = key.split(" ")
      const value = this._read(key)
      const line = lines.get(name)
      if (!kind) {
        const parsed = parseLine(name, value)
        if (parsed) lines.set(name, parsed)
      } else if (line && kind === "stopped") {
        line.stoppedBy = parseError(value)
      } else if (line && tab !== this._tab) {
        const attemptAtMs = typeof value === "number" ? value : line.typedAtMs
        line.othersAttemptAtMs = Math.min(line.othersAttemptAtMs, attemptAtMs)
      }
    }
    return lines
  }

  add({ name, text, order, typedAtMs }: TypedLine, attempted: 0 | 1 = 0): void {
    this._write(name, { text, order, typedAtMs, attempted })
  }

  addAttempt(line: TypedLine, atMs: number): void {
    try {
      this._write(`${line.name} attempt ${this._tab}`, atMs)
    } catch {
      this.add(line, 1) // a full storage still takes a value of the same size
    }
  }

  removeAttempt(name: string): void {
    this._storage.removeItem(`${this._prefix}${name} attempt ${this._tab}`)
  }

  stop(name: string, { code, message, outcome }: StoreError): void {
    this._write(`${name} stopped`, { code, message, outcome })
  }

  /**
   * Removes all keys of the line `name`. The line itself goes first, because without its other keys it would look new.
   */
  remove(name: string): void {
    for (const key of this._keys()) {
      if (key.split(" ")[0] === name) this._storage.removeItem(this._prefix + key)
    }
  }

  /** Returns this room's keys without the prefix. They are sorted, so that a line precedes its other keys. */
  private _keys(): string[] {
    const keys = keysOf(this._storage).filter((key) => key.startsWith(this._prefix))
    return keys.map((key) => key.slice(this._prefix.length)).sort()
  }

  private _read(key: string): unknown {
    const text = this._storage.getItem(this._prefix + key)
    try {
      return JSON.parse(text ?? "")
    } catch {
      return null
    }
  }

  private _write(key: string, value: unknown): void {
    this._storage.setItem(this._prefix + key, JSON.stringify(value))
  }
}

function parseLine(name: string, value: unknown): SavedLine | undefined {
  const { text, order, typedAtMs, attempted } = Object(value)
  if (typeof text !== "string" || !Number.isSafeInteger(order) || !Number.isSafeInteger(typedAtMs)) return
  return { name, text, order, typedAtMs, othersAttemptAtMs: attempted ? typedAtMs : Infinity, stoppedBy: null }
}

function parseError(value: unknown): StoreError {
  const { code, message, outcome } = Object(value)
  if (typeof message !== "string") return storeError("outcome_unknown", "the saved line is damaged", "unknown")
  return storeError(code, message, outcome === "definite" ? outcome : "unknown")
}
