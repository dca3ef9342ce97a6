/** Rows of tables, their keys, and puts and deletes as messages (docs/protocol.md, "Tables"). No I/O. */
import { type Draft, type Headers, type Payload, draftOf } from "./batch.js"
import { toBytes } from "./codec.js"
import { badRequest, checkOptions } from "./errors.js"
import { toLenientText } from "./platform/platform.js"

const KEY_BYTES_MAX = 400
const NAME_BYTES_MAX = 64
const ROW_BYTES_MAX = 256 << 10
/** The most keys of one get, and the most rows of one page. */
export const ROWS_MAX = 1_000

/** A row, with the seq and timestamp of the message that set it. */
export class Row {
  constructor(
    readonly key: string,
    readonly value: Uint8Array,
    readonly seq: number,
    /** Nanoseconds since the epoch. */
    readonly timestamp: bigint,
    readonly headers: Headers,
  ) {}

  /** In a watch: whether this change deleted the row. */
  get deleted(): boolean {
    return !this.value.length
  }
  get time(): Date {
    return new Date(Number(this.timestamp / BigInt(1e6)))
  }
  /** The value as text. Bytes that are not UTF-8 are replaced. */
  get text(): string {
    return toLenientText(this.value)
  }
  json(): any {
    return JSON.parse(this.text)
  }
}

/** Rows sorted by key, exactly as they were after message `seq`. `after` is null on the last page. */
export interface RowPage {
  rows: Row[]
  seq: number
  after: string | null
}

export interface PutOptions {
  headers?: Headers | null
}
/** A put or delete in an atomic batch. */
export type Change = { table: string; key: string } & (({ value: Payload } & PutOptions) | { delete: true })

/** The topic of the changes to `table`. Throws if the name is invalid. */
export function tableTopic(table: string): string {
  if (typeof table !== "string" || table.length > NAME_BYTES_MAX || !/^[\w-]+(\.[\w-]+)*$/.test(table))
    throw badRequest(`a table's name has 1 to ${NAME_BYTES_MAX} ASCII letters, digits, -, _ and dots, unlike ${table}`)
  return `$table.${table}`
}

/**
 * Returns `key` if it is valid, and otherwise throws. A prefix has a `least` length of 0. Lone surrogates are refused,
 * because encoding would merge such keys.
 */
export function checkKey(key: string, least = 1): string {
  if (!least && typeof key === "object") throw badRequest('a prefix is text, and precedes the options: ("", {...})')
  if (
    typeof key !== "string" ||
    key.length < least ||
    /[\0-\x1f\x7f-\x9f\ud800-\udfff]/u.test(key) ||
    toBytes(key).length > KEY_BYTES_MAX
  )
    throw badRequest(`a row's key is text of 1 to ${KEY_BYTES_MAX} bytes, without control characters`)
  return key
}

/** Compares keys as nodes do, by their UTF-8. JavaScript's own order differs beyond U+FFFF. */
export function compareKeys(key: string, other: string): number {
  let at = 0
  while (at < key.length && key[at] === other[at]) at++
  return (key.codePointAt(at) ?? -1) - (other.codePointAt(at) ?? -1)
}

/** The validated message for `change`. */
export function changeDraft(change: Change): Draft {
  checkOptions(change, "table key value headers delete")
  const { table, key, value, headers } = change as Change & { value: Payload } & PutOptions
  const deletes = (change as { delete?: boolean }).delete === true
  if (deletes && value !== undefined) throw badRequest("a change has either a value or delete")
  const draft = draftOf(tableTopic(table), deletes ? new Uint8Array() : value, { key: checkKey(key), headers })
  if (!deletes && !draft.payload.length)
    throw badRequest("a row's value can't be empty, because an empty message deletes the row: delete it instead")
  if (draft.payload.length + (draft.headers?.length ?? 0) > ROW_BYTES_MAX) throw badRequest("a row exceeds 256 KiB")
  return draft
}
