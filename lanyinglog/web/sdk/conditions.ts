/** Conditional writes: checks conditions, gives them their era, and explains a refusal (docs/protocol.md, "Conditions"). */
import { type Draft, checkFilter } from "./batch.js"
import { pack } from "./codec.js"
import { LanyingError, badRequest, checkOptions, isRefusal } from "./errors.js"
import type { SeenSeqs } from "./lineage.js"
import { changeDraft, checkKey, tableTopic } from "./rows.js"

export const CONDITIONS_MAX = 256

/**
 * A condition of a write: that the row still has `seq`, or for 0 does not exist; or that no message after `seq` matches
 * `filter`.
 */
export type Condition = { table: string; key: string; seq: number } | { filter: string; seq: number }
/**
 * An addition to the number in a row, which counts as a condition of its batch. Its numbers are decimal text, as on the
 * wire, and `seq` is 0.
 */
export type Increment = { table: string; key: string; seq: number; by: string; min?: string }
/** What the log records a refusal under, if the batch has no number to use up. */
export type Attempt = [id: Uint8Array, number: number]

/**
 * The error for a batch that was refused because of a condition. The log has recorded this verdict, so no copy of the
 * batch can be stored.
 */
abstract class Refusal extends LanyingError {
  /** The first condition that failed. */
  readonly condition: Condition | Increment
  /** Its place among the batch's conditions, from 0. */
  readonly position: number
  /** What the log has instead, such as the row's seq, which is 0 if there is none, or that of a later message. */
  readonly seq: number

  /** @internal */
  constructor({ code, message, hint }: LanyingError, conditions: Condition[]) {
    super(code, message, "definite", hint)
    const [position, seq] = hint!.split(":").map(Number)
    this.condition = conditions[position]
    this.position = position
    this.seq = seq
  }
}
/** The error for a condition that does not hold. Nothing of its batch was stored. Its code is `conflict`. */
export class Conflict extends Refusal {}
/** The error for a condition that the log can't check. Nothing was stored. Its code is `unverifiable_condition`. */
export class UnverifiableCondition extends Refusal {}

/** Returns a copy of `condition` if it is valid. The node checks the rest of a filter's syntax. */
export function checkCondition(condition: Condition): Condition {
  const copy = checkFields(condition)
  if ("filter" in copy) checkFilter(copy.filter)
  return copy
}

/** As `checkCondition`, but the filter may be any topic. */
function checkFields(condition: Condition): Condition {
  const { table, key, filter, seq } = { ...condition } as Record<"table" | "key" | "filter", string> & { seq: number }
  const isRow = table !== undefined || key !== undefined
  if (isRow ? filter !== undefined : typeof filter !== "string")
    throw badRequest("a condition is { table, key, seq } or { filter, seq }")
  if (!Number.isSafeInteger(seq) || seq < 0)
    throw badRequest(`a condition's seq is a whole number such as row.seq, or 0 for none, not the ${typeof seq} ${seq}`)
  if (!isRow) return { filter, seq }
  tableTopic(table)
  return { table, key: checkKey(key), seq }
}

/** The text of an increment's number. The node checks that it has at most 64 bits. */
function decimal(number: number | bigint): string {
  if (typeof number === "bigint" || Number.isSafeInteger(number)) return `${number}`
  throw badRequest(`an increment and its min are whole numbers, not the ${typeof number} ${number}`)
}

/** The two parts of an increment: the put of a placeholder, and its condition. */
export function incrementOf(table: string, key: string, by: number | bigint = 1, options = {}): [Draft, Increment] {
  const { min } = checkOptions(options, "min") as { min?: number | bigint }
  const increment = { table, key, seq: 0, by: decimal(by), min: min == null ? undefined : decimal(min) }
  return [changeDraft({ table, key, value: `increment ${by}`.padEnd(20) }), increment]
}

/**
 * The condition on `subject` that the option `name` asks for, if any. An undefined seq is an error, because
 * `{ ifSeq: row?.seq }` would otherwise overwrite the row of another writer.
 */
export function conditionOf(options: object | undefined, name: string, subject: object): Condition[] {
  if (!options || !(name in options)) return []
  return [checkFields({ ...subject, seq: (options as Record<string, number>)[name] } as Condition)]
}

/** Returns the checked conditions in the option `conditions`. */
export function conditionsOf(options: { conditions?: Condition[] } | undefined): Condition[] {
  const { conditions = [] } = options ?? {}
  if (!Array.isArray(conditions)) throw badRequest("conditions must be an array")
  return Array.from(conditions, checkCondition)
}

/**
 * Calls `write` with the bytes of `conditions`, which guard `drafts` in the log of `seen`. After a conflict, the
 * client's next read includes the write that it lost to.
 */
export async function writeIf<T>(
  conditions: (Condition | Increment)[],
  drafts: Draft[],
  seen: SeenSeqs,
  write: (encoded?: Uint8Array) => Promise<T>,
  attempt?: Attempt,
): Promise<T> {
  if (!conditions.length) return write()
  if (!drafts.length) throw badRequest("conditions need something to guard: add a message, a put or a delete")
  if (conditions.length > CONDITIONS_MAX)
    throw badRequest(`a batch may have at most ${CONDITIONS_MAX} conditions, increments and new members without a role`)
  const items = conditions.map((condition) => [
    ...("filter" in condition ? [condition.filter, null] : [condition.table, condition.key]),
    ...("by" in condition ? ["increment", condition.by, condition.min] : [condition.seq, seen.eraOf(condition.seq)]),
  ])
  try {
    return await write(pack([items, attempt]))
  } catch (error) {
    if (!isRefusal(error)) throw error
    if (error.code !== "conflict") throw new UnverifiableCondition(error, conditions)
    const conflict = new Conflict(error, conditions)
    seen.note(seen.lineage, conflict.seq)
    // Whoever reads the topic again after a restore may find the same seq, and must not be refused forever.
    if ("filter" in conflict.condition) seen.confirm(seen.lineage, [conflict.condition])
    throw conflict
  }
}
