/** Keeps the identity of what has not changed in a snapshot, because frameworks render and run effects by identity. */

/** Returns `before` if `after` equals it, and otherwise `after` with the equal parts of `before`. */
export function keepUnchanged<Snapshot>(before: Snapshot, after: Snapshot): Snapshot {
  const merged = { ...after }
  let hasChanged = false
  for (const part in after) {
    if (isEqual(before[part], after[part])) merged[part] = before[part]
    else hasChanged = true
  }
  return hasChanged ? merged : before
}

/** Compares arrays, plain objects, dates and errors by content, and all else by identity. */
function isEqual(before: any, after: any): boolean {
  if (before === after) return true
  const kind = kindOf(before)
  if (kind !== kindOf(after)) return false
  if (kind === "Date") return before.getTime() === after.getTime()
  if (kind === "Error") return before.code === after.code && before.message === after.message
  if (kind === "Array")
    return before.length === after.length && before.every((item: unknown, at: number) => isEqual(item, after[at]))
  if (kind !== "Object") return false
  const names = Object.keys(before)
  return names.length === Object.keys(after).length && names.every((name) => isEqual(before[name], after[name]))
}

/** The name of the built-in type, or `Instance` for an object of a class. */
function kindOf(value: unknown): string {
  const kind = Object.prototype.toString.call(value).slice("[object ".length, -1)
  if (kind !== "Object") return kind
  const prototype = Object.getPrototypeOf(value)
  return prototype && Object.getPrototypeOf(prototype) ? "Instance" : kind
}
