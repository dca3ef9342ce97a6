/**
 * Finds the log of a consumer group for an operation, or for a worker that has not joined it yet.
 *
 * For a worker, it is the log of its filters. If they span logs, `main` is asked: it has such a group if that is older than the
 * other logs, and otherwise refuses it with their names. Without filters, each log is asked in turn.
 */
import type { Value } from "../codec.js"
import { Kind, type NodeConnection, now } from "../network/connection.js"
import type { Servers } from "../network/discovery.js"
import { type LanyingError, badRequest } from "../errors.js"
import type { Logs } from "../logs.js"
import { MAIN, isDead } from "../routes.js"

/** How long a log without a leader holds up the search before the next one is asked. */
const PATIENCE_S = 3

/**
 * Asks all of several logs for `group`, and returns the one that has it, or `main` if none has. Throws `bad_request` if
 * several have one of this name.
 */
export async function logOfGroup(logs: Logs, group: Value, timeout: number): Promise<string> {
  const deadline = now() + timeout
  const { names } = logs.routes
  let [patience, failure]: [number, unknown] = [Infinity, null]
  const header = { verb: "group_info", arguments: { group } }
  const has = async (log: string) => {
    try {
      await logs._serversOf(log).ask(Kind.ask, header, deadline - now(), undefined, () => now() < patience)
      patience = Math.min(patience, now() + PATIENCE_S)
      return true
    } catch (error) {
      if (!/^unknown_(group|log)/.test((error as LanyingError).code)) failure ??= error
      return false
    }
  }
  const answers = await Promise.all(names.map(has))
  const found = names.filter((_, index) => answers[index])
  if (found[1])
    throw badRequest(`the logs ${found.join(" and ")} each have a group ${group}: choose one with client.log`)
  if (!found[0] && failure) throw failure
  return found[0] ?? (names === logs.routes.names ? MAIN : logOfGroup(logs, group, deadline - now()))
}

export class GroupSearch {
  /** The log that is being asked. */
  servers: Servers
  private readonly _lacking = new Set<string>()
  private _turn = 0

  constructor(
    private readonly _logs: Logs,
    private readonly _group: string,
    private readonly _filters: string[],
    private readonly _only?: string,
  ) {
    this.servers = _logs.main
  }

  private get _candidates(): string[] {
    const { routes } = this._logs
    if (this._only) return [this._only]
    if (!this._filters.length) return routes.names.filter((log) => !this._lacking.has(log))
    const logs = routes.logsOf(this._filters.filter((filter) => typeof filter === "string" && !isDead(filter)))
    if (logs[1] && logs[0] !== MAIN)
      throw badRequest(`a group reads one log, but the filters of ${this._group} span the logs ${logs.join(" and ")}`)
    return [logs[0] ?? MAIN]
  }

  /** Connects to the leader of the next log to ask. Returns null and throws as `Servers.open` does. */
  async open(wanted: () => boolean): Promise<NodeConnection | null> {
    if (this._only)
      await this._logs.find([this._only], Infinity, wanted).catch((error) => wanted() && Promise.reject(error))
    for (; wanted(); this._turn++) {
      const { routes } = this._logs
      const candidates = this._candidates
      const patience = candidates[1] ? now() + PATIENCE_S : Infinity
      const isRight = () => routes === this._logs.routes && now() < patience
      this.servers = this._logs._serversOf(candidates[this._turn % candidates.length] ?? MAIN)
      const conn = await this.servers.open(true, () => wanted() && isRight(), !!this._only)
      if (conn) return conn
      if (routes !== this._logs.routes) this._turn = -1
    }
    return null
  }

  /** Whether the search continues after the log that was asked has refused the worker with `error`. */
  goesOn({ code, message }: LanyingError): boolean {
    if (code === "wrong_log" && !this._only) {
      void this._logs.refresh()
      if (this._filters.length) return true
    } else if (this._only || this._filters.length || !/a new group needs/.test(message)) return false
    this._lacking.add(this.servers.log)
    return this._candidates.length > 0
  }
}
