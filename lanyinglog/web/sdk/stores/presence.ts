/** The users who subscribe to a topic. */
import type { Client, Presence } from "../client.js"
import type { ConnectionStore } from "./connection.js"
import { type FeedSnapshot, FeedStore } from "./feed.js"
import type { Scope } from "./scope.js"

export interface PresenceSnapshot extends FeedSnapshot {
  /** The users' names, sorted. It is empty above 1,000 users, and for a user who may not see names. */
  readonly users: readonly string[]
  readonly count: number
}

export class PresenceStore extends FeedStore<PresenceSnapshot> {
  private _presence: Presence | undefined

  constructor(
    connection: ConnectionStore,
    private readonly _filter: string,
  ) {
    super(connection)
  }

  protected async _follow(client: Client, scope: Scope): Promise<void> {
    const presence = (this._presence = client.presence(this._filter, { timeout: Infinity }))
    scope.onEnd(() => {
      presence.close()
      this._forget()
    })
    this._setError(null)
    for await (const _change of presence) this._notifySoon()
  }

  protected _forget(): void {
    this._presence = undefined
  }

  protected _makeSnapshot(): PresenceSnapshot {
    const users = [...(this._presence?.users ?? [])].sort()
    return { users, count: this._presence?.count ?? 0, error: this._error, retry: this._retry }
  }
}
