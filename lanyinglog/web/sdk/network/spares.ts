/**
 * Dials a spare for each connection whose node does not answer, and hands it to whoever reconnects.
 *
 * A spare is given up if the node answers after all. If the connection is lost first, the search itself is handed over.
 */
import { type NodeConnection, now } from "./connection.js"
import { Spare, State } from "./liveness.js"

/** How long a spare waits for the user of the lost connection, who first pauses for up to a second. */
const CLAIM_MS = 1500
/** How long a spare that is no better is kept. It is then given up, because another node may lead by then. */
const REDIAL_S = 2.5
/**
 * How many periods of silence a spare must last before an acknowledgement shows that it is good. An earlier one proves
 * nothing: a late server has had the resent write for longer.
 */
const PROVING_SILENCES = 2

type Opening = Promise<NodeConnection | null>
interface SpareSearch {
  _opening: Opening
  _conn?: NodeConnection
  /** Whether the spare is still wanted by whoever has taken the search over. Absent until somebody has. */
  _wanted?: () => boolean
  _timer?: ReturnType<typeof setTimeout>
}

export class Spares {
  /** The searches for spares, by the connection that each may replace. */
  private readonly _searches = new Map<NodeConnection, SpareSearch>()

  constructor(private readonly _search: (suspect: NodeConnection, wanted: () => boolean) => Opening) {}

  /**
   * Starts or gives up the search for a spare of `conn`. Call it when the state of `conn` has changed, and when it has
   * ended.
   */
  _update(conn: NodeConnection): void {
    const search = this._searches.get(conn)
    const state = conn._watcher!._state
    if (state >= State.silent) conn._provenAfter = Infinity
    if (search && state === State.gone && conn.welcome.edge) conn.link._replacements._reset()
    if (!conn._isOpen) {
      if (search && conn._isMissed) search._timer = setTimeout(() => this._drop(conn), CLAIM_MS)
      else this._drop(conn)
    } else if (state < State.suspect) this._drop(conn)
    else if (!search && conn._isNeeded()) void this._dial(conn)
  }

  /**
   * Takes over the search for a spare of a lost connection of this kind, and returns its result. Returns nothing if
   * there is none.
   */
  _claim(toLeader: boolean, maySpan: boolean, wanted: () => boolean): Opening | undefined {
    for (const [lost, search] of this._searches) {
      if (lost._isOpen || lost._toLeader !== toLeader || lost._maySpan !== maySpan) continue
      this._searches.delete(lost)
      clearTimeout(search._timer)
      search._wanted = wanted
      return search._opening
    }
  }

  private async _dial(suspect: NodeConnection): Promise<void> {
    const watcher = suspect._watcher!
    const search = {} as SpareSearch
    const isUnclaimed = () => this._searches.get(suspect) === search
    this._searches.set(suspect, search)
    search._opening = this._search(suspect, () => isUnclaimed() || !!search._wanted?.())
    // The user of the connection gets the error when it reconnects.
    const conn = await search._opening.catch(() => void (isUnclaimed() && suspect._closeSilent()))
    if (!conn || search._wanted) return
    if (!isUnclaimed()) return conn.close()
    search._conn = conn
    conn._provenAfter = now() + PROVING_SILENCES * watcher._liveness._silenceS
    const isSameNode = conn.welcome.node === suspect.welcome.node
    if (isSameNode || conn.welcome.edge) conn.link._replacements._noteSpare(suspect._usedSince)
    // Edges forward to one leader, and behind a balancer the client can't ask for its own.
    const isBalancedEdge = conn.welcome.edge && conn.address === suspect.address
    const isNoBetter = isSameNode || (isBalancedEdge && conn.link._replacements._areFutile)
    watcher._spare = isNoBetter ? Spare.sameNode : Spare.otherNode
    watcher._check()
    let redial: ReturnType<typeof setTimeout> | undefined
    if (isNoBetter && conn.link._replacements._areFutile)
      redial = setTimeout(() => isUnclaimed() && conn.close(), 1000 * (REDIAL_S + conn.link._queueS))
    await conn.ended
    clearTimeout(redial)
    if (!isUnclaimed()) return
    this._drop(suspect)
    this._update(suspect)
  }

  private _drop(suspect: NodeConnection): void {
    const search = this._searches.get(suspect)
    if (!search) return
    this._searches.delete(suspect)
    suspect._watcher!._spare = Spare.none
    clearTimeout(search._timer)
    search._conn?.close()
  }

  close(): void {
    for (const suspect of this._searches.keys()) this._drop(suspect)
  }
}
