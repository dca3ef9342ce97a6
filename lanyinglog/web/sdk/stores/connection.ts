/** Owns a session's client, lets only its user's tokens reach that client, and shows its state. */
import type { Client, NodeFailure, StateName } from "../client.js"
import { type StoreError, asError, storeError } from "./errors.js"
import type { Scope } from "./scope.js"
import { LazyStore } from "./store.js"
import { userOfToken } from "../jwt.js"

/** Returns the user's token, or null if the user is signed out. It throws if it can't tell. */
export type TokenSource = () => string | null | Promise<string | null>

export interface ConnectionSnapshot {
  /** The name of `client.state`. It is also `unauthorized` while the token function has no token of this user. */
  readonly state: StateName
  /** The last failure of the token function, or of an attempt to connect. A lost connection changes only `state`. */
  readonly error: StoreError | null
  /** The session's client, for all other calls. It is null at first, and on a server. */
  readonly client: Client | null
}

export class ConnectionStore extends LazyStore<ConnectionSnapshot> {
  /** Resolves to the client. Only listeners may use it, because the client closes after the last one. */
  connecting!: Promise<Client>
  private _client: Client | null = null
  private _connectError: StoreError | null = null
  private _failedAttempt: NodeFailure | null = null
  private _tokenError: StoreError | null = null
  private _signedOut: StoreError | null = null

  constructor(
    private readonly _user: string,
    private readonly _token: TokenSource,
    private readonly _connect: (token: () => Promise<string>) => Promise<Client>,
    private readonly _onClient: (client: Client, scope: Scope) => void,
  ) {
    super()
  }

  protected _start(scope: Scope): void {
    scope.onEnd(() => {
      this._client = this._connectError = this._failedAttempt = this._tokenError = this._signedOut = null
    })
    this.connecting = this._connect(() => this._fetchToken())
    this.connecting.then(
      (client) => this._adopt(client, scope),
      (error) => {
        this._connectError = asError(error)
        this._notifySoon()
      },
    )
  }

  private _adopt(client: Client, scope: Scope): void {
    scope.onEnd(() => client.close())
    if (scope.isEnded) return
    this._client = client
    client.onState(() => this._notifySoon())
    client.onAttempts((failure) => {
      if (scope.isEnded) return
      this._failedAttempt = failure ?? null
      this._notifySoon()
    })
    this._onClient(client, scope)
    this._notifySoon()
  }

  /**
   * Calls the token function, and throws unless it returns a token of this user. To the client, such an error is an
   * outage: it keeps its calls, and asks again later.
   */
  private async _fetchToken(): Promise<string> {
    let token
    try {
      token = await this._token()
      this._tokenError = null
    } catch (error) {
      this._tokenError = asError(error)
      throw error
    } finally {
      this._notifySoon()
    }
    if (!token) {
      this._signedOut = storeError("signed_out", `${this._user} is signed out`)
      throw this._signedOut
    }
    if (userOfToken(token) !== this._user) {
      this._signedOut = storeError("wrong_user", `the token function has returned no token of ${this._user}`)
      throw this._signedOut
    }
    if (this._signedOut) {
      this._signedOut = null
      this._client?.wake() // its other connections may be in a long backoff
    }
    return token
  }

  private _failureOf(client: Client): NodeFailure | null {
    const { name, cause } = client.state
    if (name === "unauthorized") return cause
    return cause && this._failedAttempt
  }

  protected _makeSnapshot(): ConnectionSnapshot {
    const client = this._client
    if (this._connectError) return { state: "closed", error: this._connectError, client }
    if (!client) return { state: "connecting", error: null, client }
    if (this._signedOut) return { state: "unauthorized", error: this._signedOut, client }
    const { name, cause } = client.state
    const failure = this._failureOf(client)
    const error = this._tokenError ?? (failure && storeError(failure.kind, failure.text))
    // The client takes a token function that keeps throwing for the end of a session. Here, null says that.
    if (name === "unauthorized" && cause?.kind === "no_token") return { state: "reconnecting", error, client }
    return { state: name, error, client }
  }
}
