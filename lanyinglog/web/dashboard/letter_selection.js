// Finds a group's dead letters, and redrives or drops those that were found. The leader decides what matches a filter.
import { t } from "../language.js"
import { READ_TIMEOUT_MS } from "./api.js"
import { findLetterOf } from "./fate.js"
import { whole } from "./format.js"
import { operate } from "./group_actions.js"
import { capital } from "./health.js"

const SEARCH_PAGES_MAX = 500 // of up to 2,000 dead letters and 250 patterns each
const SEQS_AT_ONCE_MAX = 1000 // as in format/dead_letters.py
const CONDITIONS = ["pattern", "reason", "topic", "key", "since", "until"]

/**
 * Returns the filter in the `values` of an address. It has either `message`, the seq of the one message whose dead letter
 * is wanted, or the arguments of a search, which are also the options of the commands.
 */
export function filterIn(values) {
  if (!values.group) return {}
  if (values.message) return { message: values.message }
  return Object.fromEntries(CONDITIONS.filter((name) => values[name]).map((name) => [name, values[name]]))
}

/**
 * Searches a group's dead letters. Returns the `seqs` that match `filter`, oldest first, and their `patterns` with a
 * count each, most frequent first. A failure has `detail`. The result `isCut` at the limit, or when `signal` is
 * aborted.
 */
export async function findLetters(of, filter, signal) {
  if (filter.message) return findLetterOf(of, filter.message)
  const seqs = []
  const counts = new Map()
  let after = 0
  for (let pages = 0; pages < SEARCH_PAGES_MAX; pages++) {
    const page = await operate(of, "letters_search", { ...filter, after }, READ_TIMEOUT_MS)
    if (page.detail) return page
    seqs.push(...page.seqs)
    for (const { pattern, letters } of page.patterns) counts.set(pattern, (counts.get(pattern) ?? 0) + letters)
    after = page.after
    if (after === null || signal.aborted) break
  }
  const patterns = [...counts].sort(([, first], [, second]) => second - first)
  return { seqs, patterns, isCut: after !== null }
}

/**
 * Redrives or drops `seqs`. Returns the leader's counts: how many are `done`, how many were `gone` already, and how many
 * are `left` because a redrive had no room. A failure has `detail`.
 */
export async function changeLetters(of, verb, seqs) {
  let [done, gone] = [0, 0]
  for (let start = 0; start < seqs.length; start += SEQS_AT_ONCE_MAX) {
    const part = seqs.slice(start, start + SEQS_AT_ONCE_MAX)
    const reply = await operate(of, `letters_${verb}_seqs`, { seqs: part }, READ_TIMEOUT_MS)
    if (reply.detail) return { done, gone, detail: reply.detail }
    done += reply.done
    gone += part.length - reply.done - reply.left
    if (reply.left) return { done, gone, left: reply.left + seqs.length - start - part.length }
  }
  return { done, gone }
}

/** Redrives or drops all dead letters of a group. Returns what `changeLetters` returns. */
export async function changeAllLetters(of, verb) {
  const { done, left, detail } = await operate(of, `letters_${verb}`, {}, READ_TIMEOUT_MS)
  return detail ? { done: 0, detail } : { done, left }
}

/** Puts the result of a change into words. */
export function outcomeOf(verb, { done, gone, left, detail }) {
  const sentences = []
  if (!Number.isInteger(done)) sentences.push(t`The leader has not said how many it has changed.`)
  else if (done || !detail) sentences.push(verb === "redrive" ? t`Redriven: ${whole.format(done)}.` : t`Dropped: ${whole.format(done)}.`)
  if (gone) sentences.push(t`No longer pending, and so not changed: ${whole.format(gone)}.`)
  if (left) sentences.push(t`Left: ${whole.format(left)}.`, t`Only so many messages can wait for redelivery. Redrive the rest when the workers have caught up.`)
  if (detail) sentences.push(capital(detail))
  return sentences.join(" ")
}
