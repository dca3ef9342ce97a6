/**
 * Server discovery: tracks the addresses of one log, and connects to its leader or to any node.
 *
 * A node that fails moves to the end of the list. Over TCP, each node reports the others. A browser gets its addresses
 * from the page, and reaches the leader through any of them. Retries use exponential backoff with jitter, which ends
 * early when the browser is online or visible again.
 */
import { type Fields, type Value, lastOf, unpack } from "./codec.js"
import { CLOSED, LanyingError, type Outcome, isRefusal, notSent, outcomeUnknown, unavailable, warn } from "./errors.js"
import { Kind, NodeConnection, type Credentials, SILENCE_S, isWeb, now } from "./connection.js"
import { type Lineage, SeenSeqs, continues } from "./lineage.js"
import { Link } from "./link.js"
import { IS_MINI, isMiniProgram, needsSeed, requireWebSocket } from "./platform.js"
import { Pool, whileWanted } from "./pool.js"
import { type LogInfo, MAIN } from "./routes.js"
import { Tokens } from "./token.js"

const SERVERS_MAX = 64
/** A node that has stopped leading would answer operations from its own state. So it is asked again after this time. */
const LEADS_S = 2
/** The timeout for the `token` function. A request in flight when the machine fell asleep may never end. */
const TOKEN_S = 30
const noToken = async (wanted: () => boolean) => {
  while ((await sleep(TOKEN_S)) && wanted());
  throw new Error("timed out waiting for a token")
}
/**
 * Concurrent connection attempts; with 1,000 at once, all would time out. The others poll for a free slot. Leader
 * connections have their own slots, so no publisher waits for subscriptions.
 */
const CONNECTING_MAX = 64
const SLOT_POLL_S = 0.05
const BACKOFF_S = { first: 0.02, urgent: 1, web: 30 }
/** How often all nodes are tried before a fixed token counts as rejected. A node may not know a new key yet. */
const REFUSALS_MAX = 5
/** Operations that must not be retried when their reply is lost. */
const ONCE = ["delay_cancel", "transfer"]

/** Ends every `sleep` early. */
export const wake = () => sleepers.forEach((resume) => resume(true))
const sleepers = new Set<(early: boolean) => void>()

/** Resolves to true if `wake` ended it. */
export function sleep(seconds: number): Promise<boolean> {
  return new Promise((resolve) => {
    const resume = (early: boolean) => {
      clearTimeout(timer)
      sleepers.delete(resume)
      resolve(early)
    }
    const timer = setTimeout(resume, 1000 * seconds)
    sleepers.add(resume)
  })
}

/**
 * For a call on something that is closed. A caller that retries at once would otherwise never let timers and events
 * run, and freeze its page.
 */
export const nextTurn = () => new Promise((resolve) => setTimeout(resolve))

/** Exponential backoff with jitter, so that clients do not retry in step. */
export class Backoff {
  private _next = BACKOFF_S.first
  constructor(private readonly _maxS: number) {}

  wait(): Promise<boolean> {
    const pause = this._next * (0.5 + Math.random() / 2)
    this._next = Math.min(2 * this._next, this._maxS)
    return sleep(pause)
  }
  reset(): void {
    this._next = BACKOFF_S.first
  }
}

interface Resource {
  close(): void
  probe?(hasResumed: boolean): void
}

/** What the servers of one log need of `Logs`, which keeps the routes of all. */
export interface RouteKeeper {
  readonly main: Servers
  readonly hasRoutes: boolean
  learn(conn: NodeConnection, version?: number): Promise<void>
  refresh(): Promise<void>
}

export class Servers {
  lastProblem = ""
  readonly isWeb: boolean
  /** The name of the log. */
  readonly log: string
  isClosed = false
  /** Set when the log has been removed. */
  removal: LanyingError | undefined
  readonly tokens: Tokens
  /** Open connections, subscriptions and workers, which close with the client. */
  readonly resources = new Set<Resource>()
  readonly seen = new SeenSeqs()
  readonly link: Link
  /** The connections of all subscriptions. */
  readonly pool: Pool = new Pool(this, false)
  private readonly _leaderPool: Pool = new Pool(this, true)
  private readonly _given: Set<string>
  private _known: string[]
  private _leader: string | null = null
  /** The last node that failed a subscription. */
  private _failed?: string
  private _tokenError: unknown
  private _cluster: Value | undefined
  private _lineage: Lineage = []
  /** The address and name of each node that has answered with that history. */
  private _holders = new Set<string>()
  private _opening = { leader: 0, any: 0 }

  constructor(
    addresses: string[],
    private readonly _credentials: Credentials,
    private readonly _logs: RouteKeeper,
    /** Absent for `main`. */
    readonly route?: LogInfo,
  ) {
    this.log = route?.name ?? MAIN
    this.link = route ? _logs.main.link : new Link()
    this.tokens = route ? _logs.main.tokens : new Tokens(_credentials.token)
    this._given = new Set(addresses)
    this._known = [...this._given].sort(() => Math.random() - 0.5)
    this.isWeb = addresses.every(isWeb)
  }

  /** Those that were given, and those that nodes have named. */
  get addresses(): string[] {
    return this._known
  }

  /**
   * Whether a new connection may be allowed what `error` has refused, because it will get a new token. `calls` is an
   * earlier value of `tokens.calls`: a token that has been fetched since is new enough, so that refused callers share it.
   */
  mayGainRight(error: unknown, calls = this.tokens.calls): boolean {
    if ((error as LanyingError).code !== "forbidden") return false
    if (calls === this.tokens.calls) this.tokens.drop()
    return this.tokens.canRenew
  }

  /** Registers `resource` to be closed with the client. Throws if the client is already closed. */
  enter(resource: Resource): void {
    if (this.isClosed) throw notSent(CLOSED)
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
    maySpan?: boolean,
    hasAsked?: boolean,
  ): Promise<NodeConnection | null> {
    const slots = toLeader ? "leader" : "any"
    let refusals = 0
    let timeouts = 0
    if (this.isWeb) requireWebSocket()
    if (!hasAsked) this.tokens.expire()
    for (const backoff = this.backoff(toLeader); wanted(); await backoff.wait()) {
      if (this.isClosed) throw await nextTurn().then(() => unavailable(CLOSED))
      if (this.removal) throw this.removal
      while (this._opening[slots] >= CONNECTING_MAX && wanted()) await sleep(SLOT_POLL_S)
      const tried = new Set<string>()
      const verdicts: (LanyingError | null)[] = []
      const next = () =>
        [toLeader ? this._leader : this._anyGiven(tried), ...this._known].find((one) => one && !tried.has(one))
      for (let address; wanted() && (address = next());) {
        tried.add(address)
        this._opening[slots]++
        const limitS = isWeb(address) ? Math.min(this.link.answerS(timeouts), SILENCE_S.webMax) : SILENCE_S.tcp
        const began = now()
        const conn = await this._tryOpen(address, toLeader, wanted, limitS, verdicts, maySpan)
        if (!conn && now() - began >= limitS) {
          timeouts++
          this._failed = address
        }
        this._opening[slots]--
        if (conn && wanted()) return conn
        conn?.close()
      }
      if (IS_MINI && verdicts.length && verdicts.every((one) => one?.code === "unsupported_version")) throw verdicts[0]
      const isRefused = verdicts.length && verdicts.every(Boolean) && !this.tokens.canRenew
      refusals = isRefused ? refusals + 1 : 0
      if (refusals >= REFUSALS_MAX) throw verdicts[0]
      // Another log may have been removed or moved. And if `main` has no leader, a browser gets no welcome here.
      const lacksRoutes = this.isWeb && toLeader && !this._logs.hasRoutes
      if (wanted() && !isRefused && (this.route || lacksRoutes)) void this._logs.refresh()
    }
    return null
  }

  /**
   * Picks a random node for a subscription over TCP. A search for the leader moves the others to the end of the list,
   * so all subscriptions would otherwise use up the leader's connection limit.
   */
  private _anyGiven(tried: Set<string>): string | undefined {
    const fit = [...this._given].filter((one) => !tried.has(one) && one !== this._failed && !this.isWeb)
    return fit[Math.floor(Math.random() * fit.length)]
  }

  private async _token(wanted: () => boolean): Promise<string | undefined> {
    const { tokens } = this
    if (!tokens.canRenew || tokens.kept) return tokens.get()
    try {
      const isWanted = () => !this.isClosed && wanted()
      return await Promise.race([tokens.get(), noToken(isWanted)])
    } catch (error) {
      if (!tokens.kept) tokens.drop()
      if (!this.isClosed && error !== this._tokenError) warn((this._tokenError = error))
      throw error
    }
  }

  /** Adds to `verdicts` why the node rejects the token, or null if it accepts it. */
  private async _tryOpen(
    address: string,
    toLeader: boolean,
    wanted: () => boolean,
    limitS: number,
    verdicts: (LanyingError | null)[],
    maySpan?: boolean,
  ): Promise<NodeConnection | null> {
    const { isReused } = this.tokens
    let conn: NodeConnection | undefined
    let token: string | undefined
    const dropToken = () => this.tokens.drop(token)
    try {
      const fetching = this._token(wanted)
      const tokenNumber = this.tokens.calls
      token = await fetching
      conn = await NodeConnection.open(
        address,
        this.link,
        toLeader,
        () => !this.isClosed && wanted(),
        limitS,
        this._credentials.tls,
        token,
        this.route?.name,
        maySpan,
      )
      if (IS_MINI && needsSeed()) {
        const why = `this platform has no random bytes, and ${address} sends no seed: upgrade the cluster`
        verdicts.push(new LanyingError("unsupported_version", why))
        throw new Error(why)
      }
      verdicts.push(null)
      this.enter(conn)
      conn.tokenNumber = tokenNumber
      if (isReused) conn.dropToken = dropToken
      conn.ended.then((why) => {
        this.resources.delete(conn!)
        if (conn!.refusal) dropToken()
        if (why) this.noteFailure(address, why, toLeader && !conn!._wasSilent)
      })
      this._checkCluster(conn)
      await this._checkRoutes(conn)
      this.seen.joins(conn.lineage)
      if (!isWeb(address) || toLeader) await this._checkRole(conn, toLeader)
      if (toLeader) this._leader = address
      return conn
    } catch (error) {
      if ((error as LanyingError)?.code === "bad_token") {
        verdicts.push(error as LanyingError)
        dropToken()
      }
      this.noteFailure(address, (error as Error).message, toLeader)
      conn?.close()
      return null
    }
  }

  /** Learns the other nodes over TCP. With `mustLead`, it throws unless this one is the leader. */
  private async _checkRole(conn: NodeConnection, mustLead: boolean): Promise<void> {
    const web = isWeb(conn.address)
    const status = unpack((await conn.ask(Kind.status, { log: this.log })).body) as Fields
    const peers = Object.values({ ...(status.peers as Fields) }) as Fields[]
    if (!web) this.learn([status.leader_client, ...peers.map((peer) => peer.client)])
    if (mustLead && status.role !== "leader") {
      if (!web) this._leader = (status.leader_client as string | null) ?? null
      throw new Error(`${conn.address} is not the leader`)
    }
    conn.ledAt = now()
  }

  /** The user's list may mix two clusters by mistake. A cluster restored from a backup replaces the original. */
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
    const nodes = ((welcome.web ?? []) as string[]).map((one) => "ws://" + one.replace("127.0.0.1", here))
    if (nodes.includes(address)) this.learn(nodes)
  }

  private async _checkRoutes(conn: NodeConnection): Promise<void> {
    const { route, removal } = this
    if (route) {
      if (removal || conn.welcome.log_id !== route.id) throw new Error(`${conn.address} has another log ${route.name}`)
      // A place without an era could not tell this log from a later one of its name.
      if (!conn.lineage.length) throw new Error(`${conn.address} does not know the era of the log ${route.name} yet`)
      return
    }
    conn.onRoutes = (version) => void this._logs.learn(conn, version).catch((error) => conn.close(error.message))
    await this._logs.learn(conn, conn.routesVersion ?? (conn.welcome.routes as number | undefined) ?? 0)
  }

  learn(addresses: Value[]): void {
    for (const address of addresses)
      if (/:\d+$/.test(address as string) && !this._known.includes(address as string)) {
        if (this._known.length >= SERVERS_MAX) this._known = this._known.filter((one) => this._given.has(one))
        this._known.push(address as string)
      }
  }

  unavailable(timeout: number, outcome?: Outcome): LanyingError {
    const which = this.route ? ` of the log ${this.log}` : ""
    return unavailable(`no node${which} was available for ${timeout} s: ${this.lastProblem}`, outcome)
  }

  /** Records a failure of `address`, so that it is tried last. */
  noteFailure(address: string, why: string, toLeader: boolean): void {
    this.lastProblem = why
    if (!toLeader) this._failed = address
    if (this._leader === address) this._leader = null
    if (this._known.includes(address)) this._known = [...this._known.filter((one) => one !== address), address]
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
    let outcome: Outcome = "definite"
    for (const backoff = this.backoff(true); ; await backoff.wait()) {
      const conn = await this._leaderPool.acquire(waits).catch((error) => {
        throw new LanyingError(error.code, error.message, outcome)
      })
      if (!conn) throw this.unavailable(timeout, outcome)
      try {
        if (now() - conn.ledAt > LEADS_S) {
          if (this.tokens.canRenew) conn.dropToken ??= () => this.tokens.drop()
          if (kind === Kind.ask)
            await whileWanted(this._checkRole(conn, true), waits).catch((error) => {
              throw notSent(error.message)
            })
        }
        const frame = await whileWanted(conn.ask(kind, { log: this.log, ...header }, body), waits)
        return { ...frame.header, body: frame.body }
      } catch (error) {
        if (isRefusal(error)) throw error // it holds for every attempt
        const { code, message, outcome: reported } = error as LanyingError
        if (reported === "unknown") outcome = reported
        if (!isPermanent(error)) this._leaderPool.retire(conn, message)
        else if (kind === Kind.publish && outcome === "unknown" && code !== "wrong_log")
          throw outcomeUnknown(`rejected, but an earlier attempt may be stored: ${message}`)
        if (isPermanent(error) || (outcome === "unknown" ? ONCE.includes(header.verb!) : code === "storage_full"))
          throw error
      } finally {
        this._leaderPool.release(conn)
      }
    }
  }

  /** Pings all connections and retries at once, because the machine may have been asleep. */
  probe(): void {
    this.resources.forEach((resource) => resource.probe?.(true))
    wake()
  }
  /** Ends all connections, because the log was removed. Their users get `error` when they reconnect. */
  end(error: LanyingError): void {
    this.removal = error
    for (const resource of this.resources) if (resource instanceof NodeConnection) resource.close(error.message)
    wake()
  }
  close(): void {
    this.isClosed = true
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
  /^(bad_|forbidden|unknown_|wrong_|too_many|trimmed|continuity|rewound|lost|unsupported)/.test(error.code)
