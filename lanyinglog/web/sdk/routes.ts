/** Which log stores which topics. A port of `format/routes.py`, which explains the rules; `tests/web` compares them. */
import { crc32c, toBytes, lastOf } from "./codec.js"
import { badRequest } from "./errors.js"

export const MAIN = "main"
/** Begins the topics of deletions, and the filters for them. */
export const DELETED_PREFIX = "$sys.deleted."

export const isDeletion = (name: string) => name.startsWith(DELETED_PREFIX)
/** The topic or filter whose log has `name`. For deletions it is that of the deleted messages, and otherwise `name`. */
export function subjectOf(name: string): string {
  if (isDeletion(name)) return name.slice(DELETED_PREFIX.length)
  return name
}

/** A log other than `main`. Part `i` of a log in several parts is a log of its own, named `NAME.i`. */
export interface LogInfo {
  name: string
  /** Tells apart logs of the same name: one that is removed and created again has another id. */
  id: string
  filters: string[]
  part: number
  parts: number
  /** The log's client address on each of its nodes. Absent at an edge, and for a token without the right to watch. */
  clients?: Record<string, string>
}
type Tokens = string[]

const tokensOf = (filter: string) => filter.split(".")
export const isDead = (filter: string) => subjectOf(filter).startsWith("$dead.")
const isWild = (token: string) => token === "*" || token === ">"

/** Whether a topic exists that matches both filters. */
function overlap(tokens: Tokens, other: Tokens): boolean {
  for (let at = 0; at < tokens.length && at < other.length; at++) {
    if (tokens[at] === ">" || other[at] === ">") return true
    if (tokens[at] !== other[at] && tokens[at] !== "*" && other[at] !== "*") return false
  }
  return tokens.length === other.length
}

const covers = (wide: Tokens, narrow: Tokens) =>
  (lastOf(wide) === ">" ? narrow.length >= wide.length : narrow.length === wide.length) &&
  wide.every((token, at) => token === ">" || token === narrow[at] || (token === "*" && narrow[at] !== ">"))

/** Whether each topic of `asked` matches one of `patterns`. `a.>` is `a.*` and `a.*.>` together. */
function isCovered(asked: Tokens, patterns: Tokens[]): boolean {
  const byOne = (tokens: Tokens) => patterns.some((pattern) => covers(pattern, tokens))
  const single = [...asked.slice(0, -1), "*"]
  return byOne(asked) || (lastOf(asked) === ">" && byOne(single) && isCovered([...single, ">"], patterns))
}

/** Those of `filters` that have topics which match no filter of `by`. Only a filter for deletions matches any. */
export function uncovered(filters: string[], by: string[]): string[] {
  const patternsFor = (filter: string) => by.filter((other) => isDeletion(other) === isDeletion(filter)).map(tokensOf)
  return filters.filter((filter) => !isCovered(tokensOf(filter), patternsFor(filter)))
}

/** Whether the part of `route` can have topics of `asked`, which overlaps its filter `pattern`. */
function isInPart({ part, parts }: LogInfo, pattern: Tokens, asked: Tokens): boolean {
  const token = asked[pattern.indexOf("*")]
  return parts < 2 || token === undefined || isWild(token) || crc32c(toBytes(token)) % parts === part
}

export class Routes {
  /** All logs, `main` first. */
  readonly names: string[]
  private readonly _patterns: [LogInfo, Tokens][]

  constructor(
    readonly logs: LogInfo[] = [],
    readonly version = 0,
  ) {
    this.names = [MAIN, ...logs.map((log) => log.name)]
    this._patterns = logs.flatMap((log) => log.filters.map((filter) => [log, tokensOf(filter)] as [LogInfo, Tokens]))
  }

  get(name: string): LogInfo | undefined {
    return this.logs.find((log) => log.name === name)
  }

  /** The log that stores `topic`. */
  logOf(topic: string): string {
    const tokens = tokensOf(subjectOf(topic))
    const found = this._patterns.find(([log, pattern]) => overlap(pattern, tokens) && isInPart(log, pattern, tokens))
    return found?.[0].name ?? MAIN
  }

  /** The one log of all `messages`. Throws `bad_request` with both names if they are in two. */
  _logOfBatch(messages: { topic: string }[]): string {
    if (!this.logs.length || !messages.length) return MAIN
    const [first, ...others] = new Set(messages.map((message) => subjectOf(message.topic)))
    const log = this.logOf(first)
    const other = others.find((topic) => this.logOf(topic) !== log)
    if (other === undefined) return log
    throw badRequest(
      `a batch is atomic only within one log, but ${first} is in the log ${log} and ${other} in the log ${this.logOf(other)}`,
    )
  }

  /** The logs that can have a topic which matches one of `filters`, in the order of `names`. */
  logsOf(filters: string[]): string[] {
    const found = new Set(filters.some(isDead) ? this.names : [])
    for (const asked of filters.map(subjectOf).map(tokensOf)) {
      const met = this._patterns.filter(([, pattern]) => overlap(pattern, asked))
      for (const [log, pattern] of met) if (isInPart(log, pattern, asked)) found.add(log.name)
      const patterns = met.map(([, pattern]) => pattern)
      if (!isCovered(asked, patterns)) found.add(MAIN)
    }
    return this.names.filter((name) => found.has(name))
  }
}
