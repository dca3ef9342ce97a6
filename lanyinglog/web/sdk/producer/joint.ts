/**
 * Decides which waiting calls or transactions are sent as one joint batch. No I/O.
 *
 * A port of `client/joint.py`, which explains the rules. The build for apps has a size limit, and leaves it out.
 */
import { type Draft, RUNS_MAX, encodeBatch, encodeRuns } from "../batch.js"
import { pack, toBytes, unpack } from "../codec.js"
import { type Attempt, CONDITIONS_MAX } from "../conditions.js"
import { type LanyingError, isRefusal } from "../errors.js"

const PARTS_MAX = 128
const BYTES_MAX = 65_536
const REFUSAL_COST = 24
const DEBT_TO_STOP = 96
const DEBT_MAX = 192

export interface JointPart {
  drafts: Draft[]
  conditions?: Uint8Array
  bytes: number
  _goesAlone?: boolean
  _items?: ConditionItem[]
}
type ConditionItem = [subject: string, key: string | null, ...rest: unknown[]]

function itemsOf(part: JointPart): ConditionItem[] {
  if (!part.conditions) return []
  part._items ??= (unpack(part.conditions) as unknown as [ConditionItem[]])[0]
  return part._items
}

/**
 * Encodes `parts` as one batch. Parts share no run, because a node reads the sum of an increment only if that is alone
 * in its run.
 */
export function encodeJoint(id: Uint8Array, number: number, parts: JointPart[], attempt?: Attempt): Uint8Array {
  const runs = parts.flatMap((part) => encodeRuns(part.drafts))
  const items = parts.flatMap(itemsOf)
  if (!items.length) return encodeBatch(id, number, runs)
  return encodeBatch(id, number, runs, pack([items, attempt]))
}

/**
 * Adds the rows that `part` writes to `written`, which says of each whether it is incremented. Returns false if `part`
 * can't follow those writes in one batch.
 */
function addWrites(part: JointPart, written: Map<string, boolean>): boolean {
  const incremented = new Set<string>()
  for (const [table, key, kind] of itemsOf(part)) {
    if (key === null) return false
    const row = `$table.${table} ${toBytes(key).join()}`
    if (kind === "increment") incremented.add(row)
    else if (written.has(row)) return false
  }
  for (const { topic, key } of part.drafts) {
    if (!key || !topic.startsWith("$table.")) continue
    const row = `${topic} ${key.join()}`
    if (written.has(row) && written.get(row) !== incremented.has(row)) return false
    written.set(row, incremented.has(row))
  }
  return true
}

/** Chooses the parts that one producer or worker joins, and stops joining while refusals are frequent. */
export class Joiner {
  /** How many parts must yet be stored to make up for refusals. */
  private _debt = 0

  /** The first parts of `waiting` that may form a joint batch. */
  _joinable<P extends JointPart>(waiting: P[]): P[] {
    const parts: P[] = []
    if (this._debt >= DEBT_TO_STOP) return parts
    const written = new Map<string, boolean>()
    let [bytes, messages, conditions] = [0, 0, 0]
    for (const part of waiting.slice(0, PARTS_MAX)) {
      bytes += part.bytes
      messages += part.drafts.length
      conditions += itemsOf(part).length
      if (part._goesAlone || bytes > BYTES_MAX || messages > RUNS_MAX || conditions > CONDITIONS_MAX) break
      if (!addWrites(part, written)) break
      parts.push(part)
    }
    return parts
  }

  _noteStored(parts: number): void {
    this._debt = Math.max(0, this._debt - parts)
  }

  /** Notes that a batch has failed. Those of its `parts` that may have caused the `error` go alone from here on. */
  _noteRefused(parts: JointPart[], error: LanyingError): void {
    this._debt = Math.min(DEBT_MAX, this._debt + REFUSAL_COST)
    for (const part of suspects(parts, error)) part._goesAlone = true
  }
}

function suspects(parts: JointPart[], error: LanyingError): JointPart[] {
  if (!isRefusal(error)) return parts
  let position = parseInt(error.hint)
  for (const part of parts) {
    position -= itemsOf(part).length
    if (position < 0) return [part]
  }
  return parts
}
