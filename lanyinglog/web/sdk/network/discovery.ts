/**
 * Server discovery: connects to the leader of one log or to any of its nodes, and checks that they belong to it.
 *
 * Over TCP, each node reports the others. A browser gets its addresses from the page, and reaches the leader through any
 * of them. `NodeTable` orders the addresses, `Search` tries them, and `Spares` replaces connections that fall silent.
 */
import { BACKOFF_S, Backoff, nextTurn, setBackgroundTimer, wake } from "./backoff.js"
import { type Fields, type Value, lastOf, unpack } from "../codec.js"
import {
  CLOSED,
  LanyingError,
  type Outcome,
  afterLostReply,
  isRefusal,
  notSent,
  outcomeUnknown,
  unavailable,
  warn,
} from "../errors.js"
import { Kind, NodeConnection, type Credentials, isWeb, now } from "./connection.js"
import { type FailureKind, type NodeFailure, newFailure } from "./failure.js"
import { type Lineage, SeenSeqs, continues } from "../lineage.js"
import { Link } from "./link.js"
import { NodeTable, SERVERS_MAX } from "./node_table.js"
import { IS_MINI, inMicrotask, isMiniProgram, needsSeed, requireWebSocket } from "../platform/platform.js"
import { PUBLISH_SLOTS, Pool, SMALL_BYTES_MAX, whileWanted } from "./pool.js"
import { Reachability } from "./reachability.js"
import { type LogInfo, MAIN } from "../routes.js"
import { Search } from "./search.js"
import { Spares } from "./spares.js"
import type { StateReporter } from "./state.js"
import { Tokens } from "./token.js"

/**
 * How long a node is trusted to lead before it is asked again. One that has stopped leading would answer operations
 * from its own state.
 */
const LEADS_S = 2
/** The timeout for the `token` function. A request in flight when the machine fell asleep may never end. */
const TOKEN_S = 30
/** Operations that must not be retried when their reply is lost. */
const ONCE = ["transfer"]

/** What a call needs of its log. A write needs the leader too. */
export const enum Need {
  anyNode,
  leader,
  write,
}
/** A key in the options of a call that is a step of an earlier one, and so does not fail fast. */
export const HAS_BEGUN = Symbol()
export const hasBegun = (options?: object): boolean => !!(options as { [HAS_BEGUN]?: boolean })?.[HAS_BEGUN]

interface Resource {
  close(): void
  probe?(hasResumed: boolean): void
}

/** What the servers of one log need of `Logs`, which keeps the routes of all. */
export interface RouteKeeper {
  readonly main: Servers
  readonly _hasRoutes: boolean
  readonly _reporter: StateReporter
  /** After how many seconds without a node calls fail fast. Infinite if they never do. */
  readonly _failFastAfter: number
  readonly _closesIdle: boolean
  learn(conn: NodeConnection, version?: number): Promise<void>
  refresh(): Promise<void>
}

export class Servers {
  readonly _nodes: NodeTable
  /** Whether the last connection to the leader went through an edge. */
  _writesAtEdge = false
  readonly isWeb: boolean
  readonly _closesIdle: boolean
  /** The name of the log. */
  readonly log: string
  _isClosed = false
  /** The error for all users of the log, once it has been removed. */
  removal: LanyingError | undefined
  readonly tokens: Tokens
  /** Open connections, subscriptions and workers, which close with the client. */
  readonly resources = new Set<Resource>()
  readonly seen = new SeenSeqs()
  readonly link: Link
  /** The connections of all subscriptions. */
  readonly pool: Pool = new Pool(this, false)
  private readonly _leaderPool: Pool = new Pool(this, true)
  /**
   * The leader's connections for large requests, which would hold up all behind them. Apps have too few sockets to keep
   * those apart.
   */
  private readonly _largePool: Pool = IS_MINI ? this._leaderPool : new Pool(this, true)
  private readonly _spares = new Spares((suspect, wanted) => {
    this.tokens.expire()
    return this._search(suspect._toLeader, suspect._maySpan, wanted, suspect)
  })
  private readonly _leader: Reachability
  private readonly _anyNode: Reachability
  private _tokenError: unknown
  private _cluster: Value | undefined
  private _lineage: Lineage = []
  /** The address and name of each node that has answered with that history. */
  private _holders = new Set<string>()

  constructor(
    addresses: string[],
    private readonly _credentials: Credentials,
    private readonly _logs: RouteKeeper,
    /** The description of the log. Absent for `main`. */
    readonly route?: LogInfo,
  ) {
    this.log = route?.name ?? MAIN
    this.link = route ? _logs.main.link : new Link()
    this.tokens = route ? _logs.main.tokens : new Tokens(_credentials.token, (error) => this._noteTokenOutcome(error))
    this._closesIdle = _logs._closesIdle
    this.isWeb = addresses.every(isWeb)
    this._nodes = new NodeTable(addresses, this.isWeb)
    this._leader = this._newReachability(true)
    this._anyNode = this._newReachability(false)
  }

  private _newReachability(toLeader: boolean): Reachability {
    const reporter = this._logs._reporter
    const reachability = new Reachability(
      () => reporter._update(),
      () => this._keepTrying(toLeader),
    )
    reporter._parts.add(reachability)
    return reachability
  }
  private _reachability(toLeader: boolean): Reachability {
    return toLeader ? this._leader : this._anyNode
  }

  /** The addresses of the nodes: those that were given, and those that nodes have named. */
  get addresses(): string[] {
    return this._nodes._addresses
  }

  /**
   * Whether a new connection may be allowed what `error` has refused, because it will get a new token. `calls` is an
   * earlier value of `tokens.calls`: a token that has been fetched since is new enough, so that refused callers share it.
   */
  _mayGainRight(error: unknown, calls = this.tokens.calls): boolean {
    if ((error as LanyingError).code !== "forbidden") return false
    if (calls === this.tokens.calls) this.tokens.drop()
    return this.tokens.canRenew
  }

  /** Registers `resource` to be closed with the client. Throws if the client is already closed. */
  enter(resource: Resource): void {
    if (this._isClosed) throw notSent(CLOSED)
    this.resources.add(resource)
  }

  /** Returns a new backoff. An `urgent` one, for calls that a user awaits, has a lower maximum. */
  backoff(urgent: boolean): Backoff {
    return new Backoff(this.isWeb && !urgent ? BACKOFF_S.web : BACKOFF_S.urgent)
  }

  /**
   * Connects to the leader or to any node. Returns null if `wanted` turns false first, and throws `bad_token` or `unknown_log`.
   * With `maySpan`, the connection may create a group whose filters also match topics of other logs.
   * It gets a new token, unless the caller `hasAsked` for one already.
   */
  async open(
    toLeader: boolean,
    wanted: () => boolean,
    maySpan = false,
    hasAsked?: boolean,
  ): Promise<NodeConnection | null> {
    if (this.isWeb) requireWebSocket()
    const reachability = this._reachability(toLeader)
    let conn: NodeConnection | null = null
    reachability._seekers++
    reachability._noteUnreachable()
    try {
      const spare = this._spares._claim(toLeader, maySpan, wanted)
      if (spare) conn = await spare
      if (!conn?._isOpen) {
        if (!hasAsked) this.tokens.expire()
        conn = await this._search(toLeader, maySpan, wanted)
      }
    } finally {
      reachability._seekers--
      reachability._update()
    }
    if (conn) this._track(conn)
    return conn
  }

  private _search(
    toLeader: boolean,
    maySpan: boolean,
    wanted: () => boolean,
    suspect?: NodeConnection,
  ): Promise<NodeConnection | null> {
    const reachability = this._reachability(toLeader)
    const onFailedRound = (refusals: number, refusal?: NodeFailure) => {
      const isAwaited = suspect?._isOpen ? suspect._isSilent : reachability._seekers > 0
      if (!isAwaited) return
      // One refusal proves nothing: a token may just have expired, or a node may have died in the handshake.
      if (refusals > 1) this._logs._reporter._refusal = refusal
      else if (!refusals) this._logs._reporter._refusal = undefined
      reachability._failure = reachability._failedAttempt = this._nodes._explain()
      this._noteUnreachable()
      // Another log may have been removed or moved. And if `main` has no leader, a browser gets no welcome here.
      const lacksRoutes = this.isWeb && toLeader && !this._logs._hasRoutes
      if ((!refusals || this.tokens.canRenew) && (this.route || lacksRoutes)) void this._logs.refresh()
    }
    return new Search(this, {
      _toLeader: toLeader,
      _maySpan: maySpan,
      _wanted: wanted,
      _backoff: this.backoff(toLeader || this._logs._failFastAfter < Infinity),
      _pending: reachability._pending,
      _suspect: suspect?.address,
      _onFailedRound: onFailedRound,
    })._run()
  }

  /** Records what becomes of a connection that has a user, and has it replaced if it falls silent. */
  private _track(conn: NodeConnection): void {
    const reachability = this._reachability(conn._toLeader)
    let wasSilent = false
    conn._usedSince = now()
    if (conn._toLeader) this._writesAtEdge = !!conn.welcome.edge
    reachability._connections.add(conn)
    this._logs._reporter._refusal = undefined
    this._noteAnswer(conn)
    conn._onChange = () => {
      if (conn._isSilent && !wasSilent) {
        this._noteFailure(conn._silence, conn._toLeader)
        if (conn._isNeeded()) this._noteUnreachable()
      } else if (wasSilent && !conn._isSilent) {
        this._noteAnswer(conn)
        const hasOtherEdges = conn.welcome.edge && this.addresses.length > 1
        if (hasOtherEdges && this.link._replacements._areFutile) {
          conn._watcher!._liveness._forgetRoundTrip()
          this.link._replacements._noteLateEdge()
        }
        conn._onRecovery()
      }
      wasSilent = conn._isSilent
      this._spares._update(conn)
    }
    void conn.ended.then(() => {
      reachability._connections.delete(conn)
      if (conn._failure && !wasSilent) this._noteFailure(conn._failure, conn._toLeader)
      if (conn._isMissed) {
        reachability._failure = conn._failure
        this._noteUnreachable()
      }
      reachability._update()
      this._spares._update(conn)
    })
  }

  private _noteAnswer(conn: NodeConnection): void {
    this._nodes._noteAnswer(conn.address, conn._toLeader)
    this._anyNode._unreachableSince = Infinity
    this._reachability(conn._toLeader)._noteReached()
  }
  /**
   * Starts the time without a leader, and that without any node. One failure may mean that the whole log is down, and
   * `_keepTrying` finds out before any call fails fast.
   */
  private _noteUnreachable(): void {
    this._leader._noteUnreachable()
    this._anyNode._noteUnreachable()
  }

  /** Whether calls may fail fast. Those with a token that is refused get that error instead. */
  private get _mayFailFast(): boolean {
    if (this._logs._reporter._refusal?.kind === "unauthorized") return false
    return this._logs._failFastAfter < Infinity && !this._isClosed && !this.removal
  }

  /**
   * Seeks a connection in the background if calls may fail fast, and returns whether it does. Calls that fail fast seek
   * none themselves.
   */
  private _keepTrying(toLeader: boolean): boolean {
    if (!this._mayFailFast) return false
    const reachability = this._reachability(toLeader)
    const onFound = (conn: NodeConnection | null) => {
      if (conn) inMicrotask(() => conn.close()) // the state shows the recovery first
    }
    this.open(toLeader, () => reachability._unreachableSince < Infinity).then(onFound, () => {}) // calls report errors
    return true
  }

  /** Returns a promise of an error if a new call must fail fast, and otherwise nothing. */
  _failFast(need: Need): Promise<never> | undefined {
    if (!this._mayFailFast) return
    const reachability = this._reachability(need !== Need.anyNode)
    const afterS = this._logs._failFastAfter
    if (now() - reachability._unreachableSince < afterS || reachability._canServe) return
    let error = this.unavailable(afterS, "definite")
    if (need === Need.write) error = notSent(error.message)
    return nextTurn().then(() => Promise.reject(error))
  }

  async _token(): Promise<string | undefined> {
    const { tokens } = this
    if (!tokens.canRenew || tokens.kept) return tokens.get()
    let timer: ReturnType<typeof setTimeout> | undefined
    const late = new Promise<never>((_, reject) => {
      timer = setBackgroundTimer(() => reject(new Error("timed out waiting for a token")), 1000 * TOKEN_S)
    })
    try {
      return await Promise.race([tokens.get(), late])
    } catch (error) {
      if (!tokens.kept) tokens.drop()
      if (!this._isClosed && error !== this._tokenError) warn((this._tokenError = error))
      throw error
    } finally {
      clearTimeout(timer)
    }
  }

  private _noteTokenOutcome(error?: Error): void {
    this._logs._reporter._tokenFailure = error && newFailure(this._nodes._given[0], "no_token", error.message)
    this._logs._reporter._update()
  }
  /** Records that the nodes refuse the token over HTTP, or without a `refusal`, that one has accepted it. */
  noteRefusal(refusal?: NodeFailure): void {
    this._logs._reporter._refusal = refusal
    this._logs._reporter._update()
  }

  /** Opens `conn` with a token. Throws unless its node serves this log. */
  async _connect(conn: NodeConnection): Promise<void> {
    const { isReused } = this.tokens
    this.enter(conn)
    void conn.ended.then(() => this.resources.delete(conn))
    const fetching = this._token()
    conn._tokenNumber = this.tokens.calls
    const token = await fetching.catch((error) => {
      conn._failure = newFailure(conn.address, "no_token", error.message)
      throw error
    })
    const dropToken = () => this.tokens.drop(token)
    void conn.ended.then(() => conn.refusal && dropToken())
    await conn._open(this._credentials.tls, token, this.route?.name)
    if (isReused) conn._dropToken = dropToken
    this._checkCluster(conn)
    await this._checkRoutes(conn)
    this.seen.joins(conn.lineage)
  }

  /** Asks the node for its status. Over TCP, it also learns the other nodes, and which of them leads. */
  async _askStatus(conn: NodeConnection): Promise<Fields> {
    const status = unpack((await conn.ask(Kind.status, { log: this.log })).body) as Fields
    if (IS_MINI || isWeb(conn.address)) return status
    this._nodes._noteStatus(status)
    if (conn._toLeader && status.role !== "leader") this._nodes._leader = status.leader_client as string | undefined
    return status
  }

  /**
   * Throws if the node belongs to another cluster or history, and otherwise learns its eras and the other nodes' web
   * addresses. The user's list may mix two clusters by mistake. A cluster restored from a backup replaces the original.
   */
  private _checkCluster({ address, welcome, lineage }: NodeConnection): void {
    const { cluster } = welcome
    const node = `${address} ${welcome.node}`
    const known = this._lineage.length ? this._lineage : lineage.slice(0, 1)
    if (continues(lineage, this._lineage)) throw new Error(`${address} is in an era that has ended`)
    const isShared = ([id]: Lineage[number]) =>
      [lineage, this._lineage].every((eras) => eras.some((era) => era[0] === id))
    if (lineage.some(isShared) && !isShared(lastOf(lineage)!) && !isShared(lastOf(this._lineage)!)) {
      // A node that had the known history was restored again. One address may lead to both sites of two takeovers.
      if (!this._holders.has(node)) throw new Error(`${address} has another history, from a second takeover or restore`)
      this._cluster = cluster
    }
    if (cluster !== (this._cluster ??= cluster) && !continues(known, lineage))
      throw new Error(`${address} belongs to another cluster, ${cluster}`)
    this._cluster = cluster
    if (lineage.length) {
      if (`${lineage}` !== `${this._lineage}`) this._holders.clear()
      if (this._holders.size < SERVERS_MAX) this._holders.add(node)
      this._lineage = lineage
    }
    if (IS_MINI && isMiniProgram()) return // it reaches only its registered domains
    // Only a page that reached this node at its own address reaches the others at theirs.
    const [here] = /localhost|127.0.0.1|$/.exec(address)!
    const nodes = ((welcome.web ?? []) as string[]).map((address) => "ws://" + address.replace("127.0.0.1", here))
    if (nodes.includes(address)) this._nodes._learn(nodes)
  }

  private async _checkRoutes(conn: NodeConnection): Promise<void> {
    const { route, removal } = this
    if (route) {
      if (removal || conn.welcome.log_id !== route.id) throw new Error(`${conn.address} has another log ${route.name}`)
      // A place without an era could not tell this log from a later one of its name.
      if (!conn.lineage.length) throw new Error(`${conn.address} does not know the era of the log ${route.name} yet`)
      return
    }
    conn._onRoutes = (version) => void this._logs.learn(conn, version).catch((error) => conn._fail(error))
    await this._logs.learn(conn, conn._routesVersion ?? (conn.welcome.routes as number | undefined) ?? 0)
  }

  /** Why the last node could not be used, for the text of a timeout. */
  get _reason(): string {
    return this._nodes._explain()?.text ?? ""
  }

  unavailable(timeout: number, outcome?: Outcome): LanyingError {
    const which = this.route ? ` of the log ${this.log}` : ""
    return unavailable(`no node${which} was available for ${timeout} s: ${this._reason}`, outcome)
  }

  /**
   * Records that a request over HTTP has failed at `address`. The push code of other releases calls it too
   * (`push/context.ts`).
   */
  noteFailure(address: string, text: string, toLeader: boolean, kind: FailureKind = "unreachable"): void {
    this._noteFailure(newFailure(address, kind, text), toLeader)
  }
  /** Records `failure`, so that its node is tried last. */
  _noteFailure(failure: NodeFailure, toLeader: boolean): void {
    this._nodes._record(failure, toLeader)
    if (failure.kind === "no_leader") this._leader._noteUnreachable()
  }

  /** Sends an idempotent request to the leader. Retries until the timeout, or until `wanted` turns false. */
  async ask(
    kind: number,
    header: { verb?: string; [name: string]: unknown },
    timeout: number,
    body?: Uint8Array[],
    wanted = () => true,
  ): Promise<Fields & { body?: Uint8Array }> {
    const deadline = now() + timeout
    const waits = () => now() < deadline && wanted()
    const isLarge = body?.some((part) => part.length > SMALL_BYTES_MAX)
    const slots = kind === Kind.publish || (kind === Kind.delay && !isLarge) ? PUBLISH_SLOTS : 1
    const pool = isLarge ? this._largePool : this._leaderPool
    let outcome: Outcome = "definite"
    for (const backoff = this.backoff(true); ; await backoff.wait()) {
      const conn = await pool.acquire(waits, undefined, slots).catch((error) => {
        throw new LanyingError(error.code, error.message, outcome)
      })
      if (!conn) throw this.unavailable(timeout, outcome)
      try {
        if (now() - conn._ledAt > LEADS_S) {
          if (this.tokens.canRenew) conn._dropToken ??= () => this.tokens.drop()
          if (kind === Kind.ask)
            await whileWanted(
              this._askStatus(conn).then((status) => conn._requireLeader(status)),
              waits,
            ).catch((error) => {
              throw notSent(error.message)
            })
        }
        const frame = await whileWanted(conn.ask(kind, { log: this.log, ...header }, body), waits)
        return { ...frame.header, body: frame.body }
      } catch (error) {
        if (isRefusal(error)) throw error // it holds for every attempt
        const { code, message, outcome: reported } = error as LanyingError
        if (reported === "unknown") outcome = reported
        if (!isPermanent(error)) {
          this._leaderPool.retire(conn, error)
          this._largePool.retire(conn, error)
        } else if (kind === Kind.publish && outcome === "unknown" && code !== "wrong_log")
          throw outcomeUnknown(`rejected, but an earlier attempt may be stored: ${message}`)
        else if (outcome === "unknown" && code === "forbidden") {
          const refusal = afterLostReply(error as LanyingError)
          throw kind === Kind.delay ? outcomeUnknown(refusal.message) : refusal
        }
        if (isPermanent(error) || (outcome === "unknown" ? ONCE.includes(header.verb!) : code === "storage_full"))
          throw error
      } finally {
        pool.release(conn, 0, slots)
      }
    }
  }

  /** Pings all connections, because the machine may have been asleep. */
  probe(): void {
    this.resources.forEach((resource) => resource.probe?.(true))
  }
  /** Ends all connections, because the log was removed. Their users get `error` when they reconnect. */
  end(error: LanyingError): void {
    this.removal = error
    this._logs._reporter._parts.delete(this._leader)
    this._logs._reporter._parts.delete(this._anyNode)
    for (const resource of this.resources) if (resource instanceof NodeConnection) resource.close(error.message)
    wake()
  }
  close(): void {
    this._isClosed = true
    this._spares.close()
    this.resources.forEach((resource) => resource.close())
    wake()
  }
}

/** Returns when `randomBytes` works, which in an app may take a node's welcome. It always does on a connection. */
export async function awaitSeed(servers: Servers, timeout: number): Promise<void> {
  if (!needsSeed()) return
  const deadline = now() + timeout
  const conn = await servers.pool.acquire(() => now() < deadline)
  if (!conn) throw servers.unavailable(timeout, "definite")
  servers.pool.release(conn)
}

/** Whether a retry can't fix `error`, even on another node. */
export const isPermanent = (error: unknown): error is LanyingError =>
  error instanceof LanyingError &&
  /^(bad_|forbidden|unknown_|wrong_|too_many|trimmed|continuity|rewound|lost|unsupported|key_reused)/.test(error.code)
