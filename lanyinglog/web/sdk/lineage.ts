/**
 * The eras of a log (docs/protocol.md, "Hello and welcome"). A log restored from a backup has different messages after
 * some seq. An era is an id and the first seq that it can assign.
 */
import { lastOf } from "./codec.js"
import { LanyingError, badRequest } from "./errors.js"

export type Lineage = [id: number, firstSeq: number][]
export const SEQ_MAX = Infinity
const CONFIRMED_MAX = 65_536

/** The last seq that both logs share: 0 for none, `SEQ_MAX` if one continues the other. */
function sharedThrough(lineage: Lineage, other: Lineage): number {
  for (let index = lineage.length - 1; index >= 0; index--) {
    const there = other.findIndex(([id]) => id === lineage[index][0])
    if (there >= 0) {
      const nexts = [lineage[index + 1], other[there + 1]].filter((era) => era)
      return Math.min(...nexts.map(([, firstSeq]) => firstSeq - 1)) // `SEQ_MAX` if there is none
    }
  }
  return 0
}

/**
 * The last seq that the client's log shares with a node that has `reported` its eras, or null if the node lags too far
 * to tell. `known` are the eras reported earlier, or null if the client has used no log yet.
 */
export function sharedWith(known: Lineage | null, reported: Lineage): number | null {
  if (known === null) return SEQ_MAX
  if (String(reported) === String(known.slice(0, reported.length)))
    return reported.length === known.length ? SEQ_MAX : null
  return sharedThrough(known.length ? known : reported.slice(0, 1), reported)
}

/** Whether `other` was restored from a backup of `original`. */
export const continues = (original: Lineage, other: Lineage): boolean =>
  original.length > 0 && other.slice(0, -1).some(([id]) => id === lastOf(original)![0])

export const rewound = (read: number, shared: number) =>
  new LanyingError(
    "rewound",
    `the log was restored: messages ${shared + 1} to ${read} are gone or others`,
    "definite",
    String(shared),
  )

export const eraText = (lineage: Lineage): string => lastOf(lineage)![0].toString(16).padStart(8, "0")

/** Parses a position such as `16@3f2a91c0`, or `16` if no era is known. */
export function parsePlace(text: string): [start: { seq: number }, lineage: Lineage] {
  const found = /^([1-9][0-9]{0,15})(?:@([0-9a-f]{8}))?$/.exec(text)
  if (!found) throw badRequest(`a place is SEQ or SEQ@ERA, not ${text}`)
  return [{ seq: Number(found[1]) }, found[2] ? [[parseInt(found[2], 16), 1]] : []]
}

/** Splits a position such as `main:16@3f2a91c0,quotes:7@91aa02bc` (`format/positions.py`). Without a name it is in `main`. */
export function splitPlaces(text: string): Map<string, string> {
  const parts = text.includes(":") ? text.split(",") : ["main:" + text]
  const places = new Map(
    parts.map((part) => /^([a-z][a-z\d.-]*):(.*)$/.exec(part)?.slice(1) ?? []) as [string, string][],
  )
  if (places.size < parts.length || places.has(undefined!))
    throw badRequest(`a place in several logs is LOG:SEQ@ERA,LOG:SEQ@ERA, not ${text}`)
  places.forEach(parsePlace)
  return places
}

export function joinPlaces(places: Map<string, string>): string {
  const others = [...places.keys()].filter((log) => log !== "main").sort()
  if (!others.length) return places.get("main") ?? "1"
  return [...(places.has("main") ? ["main"] : []), ...others].map((log) => `${log}:${places.get(log)}`).join()
}

/** The newest seq of each era. It grows by one with each restore. */
type NewestSeqs = Map<string, [Lineage, number]>

function raise(newest: NewestSeqs, lineage: Lineage, seq: number): void {
  const name = String(lineage)
  if (seq > (newest.get(name)?.[1] ?? 0)) newest.set(name, [lineage, seq])
}

/**
 * The newest seq that a client has written, read or been given in each era. Reads ask for at least that seq, and
 * conditions ask in which era their seq was read.
 */
export class SeenSeqs {
  /** The newest eras of the log that a server has named. */
  lineage: Lineage = []
  /** For `main`: whether a job of an additional log has arrived since the leader was last asked for the newest seq. */
  _hasForeignJob = false
  private readonly _newest: NewestSeqs = new Map()
  /** Like `_newest`, but also with the seqs that subscriptions have passed over, for which no read waits. */
  private readonly _learnt: NewestSeqs = new Map()
  /** Seqs that the client has also read in the newest era, oldest first. */
  private readonly _confirmed = new Set<number>()

  /** Adopts the eras that a server has named, unless that server lags. */
  joins(lineage: Lineage): void {
    if (String(lineage) === String(this.lineage.slice(0, lineage.length))) return
    this.lineage = lineage
    this._confirmed.clear()
  }

  note(lineage: Lineage, seq: number): void {
    raise(this._newest, lineage, seq)
    this.learn(lineage, seq)
  }
  /**
   * Records that the client has learnt of `seq`, for the eras of conditions. Unlike after `note`, reads do not wait for
   * it.
   */
  learn(lineage: Lineage, seq: number): void {
    raise(this._learnt, lineage, seq)
  }
  /** Records that the program gets `rows` from a node with `lineage`. It matters only after a restore. */
  confirm(lineage: Lineage, rows: { seq: number }[]): void {
    const name = String(this.lineage)
    if (String(lineage) !== name || [...this._learnt.keys()].every((known) => known === name)) return
    for (const { seq } of rows) this._confirmed.add(seq)
    for (const oldest of this._confirmed) {
      if (this._confirmed.size <= CONFIRMED_MAX) break
      this._confirmed.delete(oldest)
    }
  }

  /**
   * The id of the era in which the client has learnt `seq`. A seq is only a number: one that it may have learnt before a
   * restore replaced that message counts as of the old era, until it is confirmed.
   */
  eraOf(seq: number): number | undefined {
    if (!seq) return
    for (const [known, newest] of this._confirmed.has(seq) ? [] : this._learnt.values())
      if (known.length && sharedThrough(known, this.lineage) < seq && seq <= newest) return lastOf(known)![0]
    return lastOf(this.lineage)?.[0]
  }

  /** The seq that a node with `lineage` must have, or null if that node lags by a whole era. */
  minSeq(lineage: Lineage): number | null {
    let newest = 0
    for (const [known, seq] of this._newest.values()) {
      const shared = sharedWith(known, lineage)
      if (shared === null) return null
      newest = Math.max(newest, Math.min(seq, shared))
    }
    return newest
  }
}
