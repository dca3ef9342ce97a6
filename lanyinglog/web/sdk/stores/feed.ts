/** A store that follows something in the cluster. It begins again after an outage or a gap, and stops at a refusal. */
import type { Client } from "../client.js"
import type { ConnectionStore } from "./connection.js"
import { type StoreError, storeError } from "./errors.js"
import { keepTrying } from "./retries.js"
import type { Scope } from "./scope.js"
import { LazyStore } from "./store.js"

export interface FeedSnapshot {
  readonly error: StoreError | null
  /** Clears `error`, and loads again. A store that was refused, as with `forbidden`, waits for this. */
  retry(): void
}

export abstract class FeedStore<Snapshot> extends LazyStore<Snapshot> {
  protected _error: StoreError | null = null
  private _following: Scope | undefined

  constructor(private readonly _connection: ConnectionStore) {
    super()
  }

  /** Loads the present state, and applies changes until `scope` ends. */
  protected abstract _follow(client: Client, scope: Scope): Promise<void>
  protected abstract _forget(): void

  protected readonly _retry = (): void => this._restart()

  protected _start(scope: Scope): void {
    scope.onEnd(this._connection.subscribe(() => {}))
    scope.onEnd(() => this._forget())
    this._restart()
  }

  protected _restart(): void {
    if (!this._scope) return
    this._following?.end()
    const following = (this._following = this._scope.child())
    this._setError(null)
    void keepTrying(
      following,
      () => this._followOnce(following.child()),
      (error) => this._setError(error),
    )
  }

  private async _followOnce(scope: Scope): Promise<void> {
    try {
      const client = await this._connection.connecting
      if (scope.isEnded) return
      if (client.state.name !== "closed") await this._follow(client, scope)
      if (!scope.isEnded) throw storeError("closed", "the client is closed")
    } finally {
      scope.end()
    }
  }

  protected _setError(error: StoreError | null): void {
    this._error = error
    this._notifySoon()
  }
}
