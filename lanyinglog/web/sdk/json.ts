/**
 * Encodes JSON, and refuses a value that `JSON.stringify` would silently drop, empty or turn into null.
 *
 * A property that is undefined is left out, and so reads back as undefined. An object with `toJSON`, such as a `Date`,
 * counts as what that returns. The push code has a copy of this file, so it imports nothing.
 */

const kindOf = (value: unknown) => ({}).toString.call(value).slice(8, -1)

/** Whether `value` is an object whose content is its properties, unlike that of a `Map` or an `ArrayBuffer`. */
export const isRecord = (value: any): boolean =>
  typeof value === "object" && (value?.constructor === Object || kindOf(value) === "Object")

/**
 * Encodes `value`, or throws a `TypeError` that names the part which JSON can't hold. It checks in a second pass,
 * because a replacer makes encoding several times slower.
 */
export function toJson(value: unknown): string {
  const text = JSON.stringify(value) // first, because it throws on a cycle
  const loss = findLoss(value)
  if (loss) throw new TypeError(`JSON can't hold ${loss.join(" in ")}: convert it`)
  return text
}

/** Returns the first value that would be lost, and then the keys that lead to it, the innermost first. */
function findLoss(given: any): string[] | undefined {
  let value = given
  if (typeof given === "object" && typeof given?.toJSON === "function") value = given.toJSON()
  if (given && value === null && kindOf(given) === "Date") return ["an invalid Date"]
  if (typeof value === "string" || typeof value === "boolean" || value === null) return
  if (typeof value === "bigint") return // `JSON.stringify` has thrown, unless the program has given bigints a `toJSON`
  if (typeof value === "number") return Number.isFinite(value) ? undefined : [`${value}`]
  if (Array.isArray(value)) {
    for (let at = 0; at < value.length; at++) {
      const loss = findLoss(value[at])
      if (loss) return [...loss, `[${at}]`]
    }
  } else if (isRecord(value)) {
    for (const key of Object.keys(value)) {
      const loss = value[key] !== undefined && findLoss(value[key])
      if (loss) return [...loss, `"${key}"`]
    }
  } else return [`the ${kindOf(value)}`]
}
