// Shows the names of topics and keys in their own script.
import { make, visible } from "./dom.js"

// Letters, marks and digits that are invisible, or look like a dot or a wildcard.
const MISLEADING = /[\p{DI}\u0660\u06f0\u119e\u1427\u1433\u318d\ua4f8-\ua4fb\ua78f\u{16f3f}\u{1d16d}]/u

/** `name` with its escaped letters and digits of other scripts decoded. This follows format/readable.py. */
export const readable = (name) => name.replaceAll(/(?:%[89A-F][0-9A-F])+/g, readableRun)

function readableRun(run) {
  let isAfterLetter = false
  const shown = (character) => {
    isAfterLetter = (/[\p{L}\p{N}\uff08\uff09]/u.test(character) || (isAfterLetter && /\p{M}/u.test(character))) && !MISLEADING.test(character)
    return isAfterLetter ? character : encodeURIComponent(character)
  }
  try {
    return [...decodeURIComponent(run)].map(shown).join("")
  } catch {
    return run // it is not UTF-8
  }
}

const SPELLINGS_MAX = 10_000
const spellings = new Map() // what the page has shown, or a start of it up to a dot, and how that is spelt exactly

/** What to show for a topic, or for a key of `table`. One that would look like another stays exact. */
export function shownName(name, table = "") {
  if (spellings.size > SPELLINGS_MAX) spellings.clear()
  if (!/%[89A-F]|[^ -~]/.test(name)) return name
  name.split(".").forEach((_, index, tokens) => {
    const start = tokens.slice(0, index + 1).join(".")
    const shown = `${table} ${readable(start)}`
    if (!spellings.has(shown) || readable(start) === start) spellings.set(shown, start)
  })
  return spellings.get(`${table} ${readable(name)}`) === name ? readable(name) : name
}

/**
 * Returns the exact spelling of a name that was typed or pasted as the page shows it. It is the reverse of `shownName`.
 */
export function exactName(typed, table = "") {
  const tokens = typed.split(".")
  for (let count = tokens.length; count; count--) {
    const start = spellings.get(`${table} ${tokens.slice(0, count).join(".")}`)
    if (start) return [start, ...tokens.slice(count)].join(".")
  }
  return typed
}

const TRIED_MAX = 8

/** `typed`, and the other names that are shown like it: a user's name in a topic is escaped, and other tokens need not be. */
export function possibleNames(typed) {
  const extended = (names, token) => {
    const forms = new Set([token, token.replaceAll(/[^\0-\x7f\p{Cs}]+/gu, (run) => encodeURIComponent(run))])
    return names.flatMap((name) => [...forms].map((form) => [...name, form])).slice(0, TRIED_MAX)
  }
  return typed.split(".").reduce(extended, [[]]).map((tokens) => tokens.join("."))
}

export const nameSpan = (name, table) => make("span", { title: visible(name) }, shownName(name, table))
