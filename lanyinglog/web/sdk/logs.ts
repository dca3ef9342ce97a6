/**
 * A client's logs: the routes, and the connections and the publisher of each log that it uses.
 *
 * A client assumes that `main` is the only log, so that such a cluster costs it no request. The welcome of `main` has the
 * version of the routes, and they are fetched before a connection with a new version is used.
 */
import { resetBackoffs } from "./network/backoff.js"
import type { Draft } from "./batch.js"
import { type Fields, unpack } from "./codec.js"
import { type Condition, writeIf } from "./conditions.js"
import type { NewStart } from "./consumer/new_start.js"
import { type Credentials, Kind, type NodeConnection, now } from "./network/connection.js"
import { Need, Servers } from "./network/discovery.js"
import { LanyingError, warn } from "./errors.js"
import { type Lineage, continues } from "./lineage.js"
import { whileWanted } from "./network/pool.js"
import { type Ack, type Call, Publisher } from "./producer/publisher.js"
import { type LogInfo, MAIN, Routes } from "./routes.js"
import { StateReporter } from "./network/state.js"

/** How long one attempt to refresh the routes takes at most. Whoever still needs them starts another. */
const REFRESH_S = 3

export const unknownLog = (name: string, what = "does not exist, or was removed") =>
  new LanyingError("unknown_log", `the log ${name} ${what}`, "definite", name)

export class Logs {
  routes = new Routes()
  /** Whether any node has said what the routes are. */
  _hasRoutes = false
  readonly main: Servers
  readonly _reporter = new StateReporter()
  /** Called after each change of the routes. */
  readonly listeners = new Set<() => void>()
  /** The subscriptions at `new` that have not begun. */
  readonly _starts = new Set<NewStart>()
  readonly _publishers = new Map<string, Publisher>()
  private readonly _others = new Map<string, Servers>()
  private _lineage: Lineage = []
  private _refreshing: Promise<void> | undefined

  constructor(
    addresses: string[],
    private readonly _credentials: Credentials,
    private readonly _onRewind: (error: LanyingError) => void = warn,
    readonly _failFastAfter: number,
    readonly _closesIdle: boolean,
  ) {
    this.main = new Servers(addresses, _credentials, this)
  }

  /** The connections to the log `name`. Throws `unknown_log` unless the routes have it. */
  _serversOf(name: string): Servers {
    let servers = name === MAIN ? this.main : this._others.get(name)
    if (!servers) {
      const route = this.routes.get(name)
      if (!route) throw unknownLog(name)
      const own = this._addressesOf(route)
      servers = new Servers(own.length ? own : this.main.addresses, this._credentials, this, route)
      this._others.set(name, servers)
      if (this.main._isClosed) servers.close()
    }
    return servers
  }

  /**
   * Returns the addresses of a log's own processes, which over TCP spare that of `main`. A web client gets none,
   * because web ports and edges serve every log.
   */
  private _addressesOf({ clients }: LogInfo): string[] {
    return this.main.isWeb ? [] : Object.values(clients ?? {})
  }

  /**
   * Returns the publisher of the log `name`, and creates it on first use. The one that `overtakes` is a second
   * producer, whose batches do not wait behind the client's increments.
   */
  _publisherOf(name: string, overtakes?: boolean): Publisher {
    const key = overtakes ? `>${name}` : name
    let publisher = this._publishers.get(key)
    if (!publisher) this._publishers.set(key, (publisher = new Publisher(this, this._serversOf(name), this._onRewind)))
    return publisher
  }

  /** Publishes `drafts` atomically in their log. Each topic keeps call order. Throws at once if they span logs. */
  publish(drafts: Draft[], timeout: number, conditions: Condition[], call?: Call, overtakes?: boolean): Promise<Ack[]> {
    const log = this.routes._logOfBatch(drafts)
    const write = (encoded?: Uint8Array) => this._publisherOf(log, overtakes).publish(drafts, timeout, call, encoded)
    const stored = conditions.length ? writeIf(conditions, drafts, this._serversOf(log).seen, write) : write()
    return this._noteWrite(drafts, stored)
  }

  /** Tells the subscriptions that are starting of a write that has just begun. Returns `stored`. */
  _noteWrite<T extends Ack[] | null>(drafts: Draft[], stored: Promise<T>): Promise<T> {
    for (const start of this._starts) start._noteWrite(drafts, stored)
    return stored
  }

  /**
   * Gives the subscriptions that are starting a seq in `log`, before a write whose reply can't: a delayed message has
   * no seq yet, and a repeated batch has an old one. An error is definite, because that write is not sent.
   */
  private async _fixStarts(log: string, timeout: number, wanted: () => boolean): Promise<void> {
    const starts = [...this._starts].filter((start) => !start._seqs.has(log))
    if (!starts.length) return
    try {
      const { last_seq } = await this._serversOf(log).ask(Kind.newest, {}, timeout, undefined, wanted)
      for (const start of starts) start._noteSeq(log, (last_seq as number) + 1)
    } catch (error) {
      throw new LanyingError((error as LanyingError).code, (error as Error).message)
    }
  }

  /**
   * Returns a promise of an error if a write of `drafts` must fail fast, and otherwise nothing. See
   * `Servers._failFast`.
   */
  _failFast(drafts: Draft[]): Promise<never> | undefined {
    if (this._failFastAfter < Infinity) return this._serversOf(this.routes._logOfBatch(drafts))._failFast(Need.write)
  }

  /**
   * Sends a write to the leader of the log that has `topic`, as `Servers.ask` does. Returns that log's name and the
   * reply.
   */
  async askFor(
    topic: string,
    kind: number,
    header: Fields,
    timeout: number,
    body: Uint8Array[],
  ): Promise<[string, Fields]> {
    const deadline = now() + timeout
    for (const backoff = this.main.backoff(true); ; await backoff.wait()) {
      const log = this.routes.logOf(topic)
      const isRight = () => this.routes.logOf(topic) === log
      try {
        if (this._starts.size) await this._fixStarts(log, deadline - now(), isRight)
        return [log, await this._serversOf(log).ask(kind, header, deadline - now(), body, isRight)]
      } catch (error) {
        const { code, outcome } = error as LanyingError
        if (code === "wrong_log") await this.refresh()
        else if (isRight() || outcome === "unknown") throw error
        if (now() >= deadline) throw error
      }
    }
  }

  /**
   * Yields the name of each log, or of each that can match `filters`. That includes logs that the client learns of
   * meanwhile.
   */
  *each(filters?: string[]): Generator<string> {
    const next = () => (filters ? this.routes.logsOf(filters) : this.routes.names).find((name) => !seen.has(name))
    const seen = new Set<string>()
    for (let log; (log = next()); seen.add(log)) yield log
  }

  /** Fetches the routes from `conn`, a connection to `main`, unless it has reported the `version` that is known. */
  async learn(conn: NodeConnection, version?: number): Promise<void> {
    const isRestored = continues(this._lineage, conn.lineage) // its routes may be older
    if (version !== this.routes.version || (isRestored && version)) {
      const asked = version === 0 ? null : await conn.ask(Kind.ask, { log: MAIN, verb: "logs", arguments: {} })
      const answer = (asked ? unpack(asked.body) : { version, logs: [] }) as unknown as Routes
      if (isRestored || answer.version > this.routes.version) this._change(new Routes(answer.logs, answer.version))
      if (answer.version === this.routes.version)
        for (const route of answer.logs) this._others.get(route.name)?._nodes._learn(this._addressesOf(route))
    }
    if (isRestored || !this._lineage.length) this._lineage = conn.lineage
    this._hasRoutes = true
  }

  private _change(routes: Routes): void {
    this.routes = routes
    for (const [name, servers] of this._others)
      if (routes.get(name)?.id !== servers.route!.id) {
        const error = unknownLog(name, "was removed")
        this._others.delete(name)
        servers.end(error)
        this._publishers.get(name)?.close(error)
        this._publishers.delete(name)
      }
    for (const publisher of this._publishers.values()) publisher.reroute()
    for (const listener of this.listeners) listener()
  }

  /** Asks any node for the routes. It never fails: a caller looks at `routes` afterwards, and retries. */
  refresh(): Promise<void> {
    const deadline = now() + REFRESH_S
    const waits = () => now() < deadline
    const { pool } = this.main
    const fetch = async () => {
      const conn = await pool.acquire(waits)
      if (!conn) return
      try {
        if (conn.welcome.routes || this.routes.version) await whileWanted(this.learn(conn), waits)
      } catch (error) {
        pool.retire(conn, error)
      }
      pool.release(conn)
    }
    return (this._refreshing ??= fetch()
      .catch(() => {}) // a rejected token or a closed client, which the caller's own attempts report
      .finally(() => (this._refreshing = undefined)))
  }

  /** Asks the leader of `main`, the only node that is certain which logs exist. Throws as `Servers.ask` does. */
  async confirm(timeout: number, wanted?: () => boolean): Promise<Routes> {
    const { body } = await this.main.ask(Kind.ask, { verb: "logs", arguments: {} }, timeout, undefined, wanted)
    const { logs, version } = unpack(body!) as unknown as Routes
    if (version > this.routes.version) this._change(new Routes(logs, version))
    return this.routes
  }

  /** Makes sure that the routes have those of `names` that exist. */
  async find(names: string[], timeout: number, wanted?: () => boolean): Promise<void> {
    const isKnown = () => names.every((name) => this.routes.names.includes(name))
    if (!isKnown()) await this.refresh() // this needs no leader
    if (!isKnown()) await this.confirm(timeout, wanted)
  }

  /** Pings all connections and retries at once, because the machine may have been asleep. */
  probe(isNetworkNew?: boolean): void {
    for (const servers of [this.main, ...this._others.values()]) servers.probe()
    resetBackoffs(isNetworkNew)
    if (this._reporter._tokenFailure) this.main._token().catch(() => {}) // the state shows the outcome
  }
  close(): void {
    for (const publisher of this._publishers.values()) publisher.close()
    for (const servers of [this.main, ...this._others.values()]) servers.close()
    this._reporter._set("closed")
  }
}
