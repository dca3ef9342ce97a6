/**
 * Counts how often a client has replaced a silent connection in a row, and says when that has become futile. No I/O.
 *
 * A server may greet at once and yet answer late: under backpressure, or as an edge behind a slow link. Its spare is then
 * no better, and `Liveness` keeps the silent connection. A port of `client/network/replacements.py`.
 *
 * | state | count | when a connection is silent |
 * |---|---|---|
 * | occasional | below `REPLACEMENTS_MAX` | any spare replaces it |
 * | frequent | `REPLACEMENTS_MAX`, and a spare is recent | the search for a spare begins with the same server |
 * | futile | above `REPLACEMENTS_MAX` | the same search; a spare of the same server, or behind the same balancer, does not replace it |
 *
 * | event | the count |
 * |---|---|
 * | the same node or an edge answers on a spare (`_noteSpare`) | grows by one, or starts again at 1 if no spare is recent |
 * | a spare proves good, or a silent connection to an edge is given up (`_reset`) | becomes 0 |
 * | a late edge answers after all, while replacing is futile (`_noteLateEdge`) | drops to leave room for `EDGE_MOVES` moves |
 */
import { now } from "../platform/platform.js"

const REPLACEMENTS_MAX = 3
/** How long a connection must need no spare to count as a good one. */
const APART_S = 8
/** How long a client stays with a late edge before it tries the others again. */
const EDGE_KEPT_S = 20
/** How many connections may then move. With a single move, only the first of several busy ones would leave. */
const EDGE_MOVES = 2

export class Replacements {
  private _count = 0
  /** When the last spare was noted, and when the count last grew. */
  private _spareAt = 0
  private _countedAt = 0
  /** When `_noteLateEdge` last lowered the count. */
  private _othersTriedAt = -Infinity

  /** Takes the client's link, because spares count as recent for longer on a slow one. */
  constructor(private readonly _link: { readonly _queueS: number }) {}

  /** Whether so many replacements in a row have not helped that a silent connection is kept. */
  get _areFutile(): boolean {
    return this._count > REPLACEMENTS_MAX
  }
  /** Whether one more spare of a silent connection's server would show that replacing is futile. */
  get _areFrequent(): boolean {
    return this._count >= REPLACEMENTS_MAX && this._hasRecentSpare
  }
  private get _hasRecentSpare(): boolean {
    return now() - this._spareAt <= APART_S + this._link._queueS
  }

  /**
   * Counts a spare on which the server of a silent connection has answered. Connections that were in use before the
   * count last grew are not counted again, because one change of network ends many.
   */
  _noteSpare(usedSince: number): void {
    if (!this._hasRecentSpare) this._count = 0
    if (usedSince >= this._countedAt || !this._count) {
      this._count++
      this._countedAt = now()
    }
    this._spareAt = now()
  }

  /** Resets the count. Call it when a replacement has helped, or when keeping a silent connection has not. */
  _reset(): void {
    this._count = 0
  }

  /** Lets a few connections leave an edge that has answered late, once in each `EDGE_KEPT_S`. Others may have recovered. */
  _noteLateEdge(): void {
    if (now() - this._othersTriedAt <= EDGE_KEPT_S) return
    this._othersTriedAt = now()
    this._count = REPLACEMENTS_MAX - EDGE_MOVES
    this._countedAt = 0
  }
}
