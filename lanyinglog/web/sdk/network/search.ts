/**
 * One search for a connection, to the leader or to any node.
 *
 * It tries each address once in a round, and pauses between rounds. Attempts begin one after another, except that an
 * unknown leader is sought at several nodes at once over TCP. Followers then stay connected and are polled, so that the
 * winner of an election needs no further handshake. An attempt that is overdue lets the next one begin, and goes on.
 *
 * Edges never race, because the nearest would get all clients, and would keep them while its link to the leader is
 * stalled. A client that has used an edge dials them one after another. Any other prefers the one that it dialled
 * first.
 */
import { type Backoff, nextTurn, resumedAt } from "./backoff.js"
import type { Fields } from "../codec.js"
import { NodeConnection, isWeb, now } from "./connection.js"
import { CLOSED, type LanyingError, unavailable } from "../errors.js"
import { type NodeFailure, failureOf } from "./failure.js"
import type { Link } from "./link.js"
import { KEPT_SILENCES } from "./liveness.js"
import type { NodeTable } from "./node_table.js"
import { IS_MINI, isOffline, onOnline } from "../platform/platform.js"
import { SILENCE_S } from "./watcher.js"

/** The most concurrent attempts of all searches. With 1,000 at once, all would be overdue. */
const CONNECTING_MAX = 64
/** The most concurrent attempts of one search. */
const CANDIDATES_MAX = 5
/**
 * How long a page that is offline pauses between rounds. Chromium delays each WebSocket by up to 5 s after about 14
 * have failed.
 */
const OFFLINE_PAUSE_S = 60
const CHECK_MS = 100
const HEAD_START_S = 0.1
/** How often all nodes are tried before a fixed token counts as rejected. A node may not know a new key yet. */
const REFUSALS_MAX = 5
const POLL_S = { first: 0.02, election: 0.1, max: 1 }
const ELECTION_S = 2
/**
 * The most unanswered polls of one node. Polls do not wait for each other, or a distant client would hear of the new
 * leader a round trip late.
 */
const POLLS_IN_FLIGHT_MAX = 4

/** What a search needs of `Servers`, which explains the members. */
export interface Dialer {
  readonly isWeb: boolean
  readonly _isClosed: boolean
  readonly removal: LanyingError | undefined
  readonly link: Link
  readonly tokens: { readonly canRenew: boolean; drop(): void }
  readonly _nodes: NodeTable
  readonly _writesAtEdge: boolean
  _connect(conn: NodeConnection): Promise<void>
  _askStatus(conn: NodeConnection): Promise<Fields>
}

export interface SearchOptions {
  _toLeader: boolean
  _maySpan: boolean
  _wanted: () => boolean
  _backoff: Backoff
  /** The attempts of all searches of this kind that have no outcome yet, and are not overdue. */
  _pending: Set<NodeConnection>
  /** The address of the connection that a spare is sought for. */
  _suspect: string | undefined
  /**
   * Called after each round that has found nothing. It gets the number of rounds in a row in which every node that
   * answered has refused the token or the certificate.
   */
  _onFailedRound: (refusals: number, refusal?: NodeFailure) => void
}

export class Search {
  /** The attempts that are open, oldest first. */
  private readonly _attempts = new Set<NodeConnection>()
  /** The attempts of this round. */
  private _tried: NodeConnection[] = []
  private _isPausing = false
  private _refusals = 0
  private _timeouts = 0
  /** The attempts that have succeeded. */
  private readonly _usable = new Set<NodeConnection>()
  private _wake = () => {}
  /** An attempt that holds up the others only for `HEAD_START_S` and a handshake. */
  private _favourite: NodeConnection | undefined

  constructor(
    private readonly _servers: Dialer,
    private readonly _options: SearchOptions,
  ) {}

  /** Tries the nodes until one can be used, and returns its connection. Returns null if that is no longer wanted. */
  async _run(): Promise<NodeConnection | null> {
    const servers = this._servers
    const { _toLeader: toLeader, _suspect: suspect } = this._options
    const hasUntriedEdge = servers._writesAtEdge && servers._nodes._hasUntried(suspect)
    if (toLeader && suspect && servers.link._replacements._areFrequent && !hasUntriedEdge) {
      void this._attempt(suspect) // if it still greets, it is only late, and another edge would be as late
      this._favourite = this._tried[0]
    }
    const stopListening = onOnline(() => this._startOver())
    try {
      while (this._options._wanted()) {
        if (servers._isClosed) throw await nextTurn().then(() => unavailable(CLOSED))
        if (servers.removal) throw servers.removal
        const found = [...this._usable].find((conn) => conn._isOpen && !this._awaitsEarlierEdge(conn))
        if (found) {
          this._forget(found)
          return found
        }
        for (const conn of this._attempts) this._checkOverdue(conn)
        this._advance()
        await this._waitForChange()
      }
      for (const conn of this._pending) {
        if (suspect || this._usable.has(conn) || !conn._hasDialed) continue
        conn.close("timed out", "timeout")
        this._record(conn._failure)
      }
      return null
    } finally {
      stopListening()
      for (const conn of this._attempts) this._abandon(conn)
    }
  }

  /** Gives up the handshakes and the calls of the token function that began without a network. */
  private _startOver(): void {
    for (const conn of this._attempts) {
      if (!conn._hasDialed) this._servers.tokens.drop()
      if (!conn.welcome) this._abandon(conn)
    }
    this._tried = []
    this._wake()
  }

  private get _pending(): NodeConnection[] {
    return [...this._attempts].filter((conn) => this._options._pending.has(conn))
  }

  private _awaitsEarlierEdge(conn: NodeConnection): boolean {
    const inOrder = this._pending.filter((other) => other !== this._favourite)
    return !!conn.welcome.edge && inOrder.indexOf(conn) > 0
  }

  private async _waitForChange(): Promise<void> {
    let timer: ReturnType<typeof setTimeout> | undefined
    await new Promise<void>((resolve) => {
      this._wake = resolve
      if (this._attempts.size || !this._isPausing) timer = setTimeout(resolve, CHECK_MS)
    })
    clearTimeout(timer)
  }

  /** Begins the attempts that are due, or ends the round. */
  private _advance(): void {
    const { _toLeader: toLeader, _suspect: suspect } = this._options
    const nodes = this._servers._nodes
    const taken = [...this._tried, ...[...this._attempts].filter((conn) => !conn._isSilent)]
    const untried = nodes._candidates(toLeader).filter((address) => !taken.some((conn) => conn.address === address))
    if (untried.includes(suspect!)) untried.push(...untried.splice(untried.indexOf(suspect!), 1))
    for (const address of untried) if (this._mayDial(address)) void this._attempt(address)
    if (!untried.length && !this._pending.length && !this._isPausing) this._endRound()
  }

  private _mayDial(address: string): boolean {
    const options = this._options
    const favourite = this._favourite
    const pending = this._pending.filter((conn) => conn !== favourite)
    const leader = this._servers._nodes._leader
    if (favourite && options._pending.has(favourite) && hasHeadStart(favourite)) return false
    if (options._pending.size >= CONNECTING_MAX) return false
    if (IS_MINI || !options._toLeader || isWeb(address)) return !pending.length
    if (this._servers._writesAtEdge) return !pending.length
    if (address === leader) return true
    if (leader !== options._suspect && pending.some((conn) => conn.address === leader)) return false
    return pending.length < CANDIDATES_MAX
  }

  private _endRound(): void {
    const isRefused = (conn: NodeConnection) => conn._isUnauthorized
    const answered = [...this._tried, ...this._attempts].filter((conn) => conn.welcome || isRefused(conn))
    const [first] = answered
    // A server that has not answered may be restarting with a newer release.
    if (first?._tooOld && [...this._tried, ...this._attempts].every((conn) => conn._tooOld)) throw first._tooOld
    if (first && answered.every(isRefused)) this._refusals++
    else this._refusals = 0
    this._options._onFailedRound(this._refusals, first?._failure)
    if (this._refusals >= REFUSALS_MAX && first.refusal && !this._servers.tokens.canRenew) throw first.refusal
    void this._pause()
  }

  private async _pause(): Promise<void> {
    const beganAt = now()
    const awaitsNetwork = () => isOffline() && this._servers.link._needsNetwork && resumedAt <= beganAt
    this._isPausing = true
    do {
      await this._options._backoff.wait()
      this._wake() // the connection may no longer be wanted
    } while (awaitsNetwork() && now() - beganAt < OFFLINE_PAUSE_S)
    this._isPausing = false
    this._tried = []
  }

  private _checkOverdue(conn: NodeConnection): void {
    if (!conn._hasDialed) return // it waits for a token, or for a socket
    if (!conn.welcome) {
      const { link } = this._servers
      const quietS = now() - conn._heardAt - 2 * link._queueS
      let limitS = SILENCE_S.tcp
      if (isWeb(conn.address)) limitS = Math.min(link.answerS(this._timeouts), SILENCE_S.webMax)
      conn._isOverdue ||= quietS >= limitS
      // A browser connects one WebSocket to a host at a time (RFC 6455, 4.1), so this one would hold up the next.
      const blocksOthers = conn._isOverdue && isWeb(conn.address) && !conn._helloAt
      if (blocksOthers || quietS >= KEPT_SILENCES * limitS) conn.close()
    }
    if (conn._isSilent && this._options._pending.delete(conn)) {
      this._timeouts++
      this._record(conn._silence)
    }
  }

  private async _attempt(address: string): Promise<void> {
    const options = this._options
    const conn = new NodeConnection(address, this._servers.link, options._toLeader, options._maySpan)
    // A busy node finishes the oldest handshake first, and only the newest notices that the network is back.
    const [, second] = [...this._attempts].filter((other) => other.address === address)
    if (second) this._abandon(second)
    this._tried.push(conn)
    this._attempts.add(conn)
    options._pending.add(conn)
    try {
      await this._servers._connect(conn)
      await this._checkRole(conn)
      this._usable.add(conn)
      this._wake()
      await conn.ended
    } catch (error) {
      conn._failure ??= failureOf(address, error)
    }
    if (!this._attempts.has(conn)) return
    this._record(conn._failure)
    this._abandon(conn)
    this._wake()
  }

  /** Waits until the node has the role that is sought. Throws if it is not worth waiting for. */
  private async _checkRole(conn: NodeConnection): Promise<void> {
    const servers = this._servers
    if (IS_MINI || isWeb(conn.address)) {
      if (conn._toLeader) conn._requireLeader(await servers._askStatus(conn))
    } else if (!conn._toLeader || servers._nodes._isAddressOf(conn.welcome.node, conn.welcome.leader_client)) {
      conn._ledAt = now()
      servers._askStatus(conn).catch(() => {}) // it only names the members, and the connection's user sees any failure
    } else await pollUntilLeader(servers, conn, () => this._noteFollower(conn))
  }

  private _noteFollower(conn: NodeConnection): void {
    this._options._pending.delete(conn)
    this._wake()
  }

  private _record(failure: NodeFailure | undefined): void {
    if (failure) this._servers._nodes._record(failure, this._options._toLeader)
  }
  private _forget(conn: NodeConnection): void {
    this._attempts.delete(conn)
    this._usable.delete(conn)
    this._options._pending.delete(conn)
  }
  private _abandon(conn: NodeConnection): void {
    this._forget(conn)
    conn.close()
  }
}

function hasHeadStart(conn: NodeConnection): boolean {
  return !conn._hasDialed || now() - conn._heardAt < HEAD_START_S + conn.link._answeredInS
}

/** Asks the node of `conn` for its role until it leads. Calls `onFollower` after each other answer. */
function pollUntilLeader(servers: Dialer, conn: NodeConnection, onFollower: () => void): Promise<void> {
  const nodes = servers._nodes
  const beganAt = now()
  let pauseS = POLL_S.first
  let inFlight = 0
  let timer: ReturnType<typeof setTimeout> | undefined
  let isOver = false
  // Once a node is known not to lead, there is no need to wait for its answer before the next poll.
  let isFollower = nodes._isAddressOf(conn.welcome.node, conn.address)

  const isWorthKeeping = (status: Fields) => {
    if (!conn.lineage.length) return false // only a new welcome tells the era
    if (nodes._isAddressOf(conn.welcome.node, conn.address)) return true
    // This address may be that of a balancer, which may choose the leader next time.
    if (now() - beganAt >= ELECTION_S) return false
    const leader = status.leader_client ?? conn.welcome.leader_client // a user's token does not see the first
    return !leader || (leader !== conn.address && nodes._given.includes(leader as string))
  }
  const polling = new Promise<void>((resolve, reject) => {
    const onStatus = (status: Fields) => {
      inFlight--
      if (isOver) return
      try {
        conn._requireLeader(status)
        resolve()
      } catch (error) {
        if (!isWorthKeeping(status)) return reject(error)
        isFollower = true
        nodes._record(failureOf(conn.address, error), true)
        onFollower()
      }
    }
    const poll = () => {
      if (!inFlight || (isFollower && inFlight < POLLS_IN_FLIGHT_MAX)) {
        inFlight++
        servers._askStatus(conn).then(onStatus, reject)
      }
      const elections = Math.max(1, (now() - beganAt) / ELECTION_S)
      pauseS = Math.min(2 * pauseS, elections * POLL_S.election, POLL_S.max)
      timer = setTimeout(poll, 1000 * pauseS)
    }
    void conn.ended.then((why) => reject(unavailable(why)))
    poll()
  })
  return polling.finally(() => {
    isOver = true
    clearTimeout(timer)
  })
}
