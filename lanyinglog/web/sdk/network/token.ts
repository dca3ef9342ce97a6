import { longestPauseS, resumedAt } from "./backoff.js"
import { isOffline, now, realNow } from "../platform/platform.js"

/**
 * For how long a failure of the token function is repeated in place of another call, so that all pages do not storm a
 * login that is down.
 */
const PAUSE_S = { first: 0.02, max: 2 }
/** How long the token function must fail, and not because of the network, to show that the session has ended. */
const ENDED_S = 2
/** Matches how `fetch`, axios and `wx.request` fail without an answer, and the status of a backend that is down. */
const NETWORK_ERROR = /TypeError|AbortError|network|timeout|request:fail|^(?![^]*\b40[13]\b)[^]*\b5\d\d\b/i

/**
 * A client's token. The user may change at any time, so each new connection and each push call asks the application's
 * function. Their attempts at one node after another share that token, until it is refused.
 */
export class Tokens {
  /** What the function has returned last. */
  newest: string | undefined
  readonly _isGiven: boolean
  readonly canRenew: boolean
  /** The newest token, until it is dropped. */
  kept: string | undefined
  /** How often the function has been called, which is also the number of its last token. */
  calls = 0
  private _fetch: Promise<string> | undefined
  private _failure?: { error: unknown; at: number; pauseS: number; resumedAt: number }
  private _refusedSince = Infinity

  /**
   * Takes a token, or a function that returns one. `_onOutcome` gets the function's error when the session has ended,
   * and nothing when the function has returned.
   */
  constructor(
    private readonly _source: string | (() => string | Promise<string>) | undefined,
    private readonly _onOutcome: (error?: Error) => void,
  ) {
    this._isGiven = !!_source
    this.canRenew = typeof _source === "function"
  }

  /** Whether `get` would reuse a token, which may lack a right that the user has now. */
  get isReused(): boolean {
    return !!this._fetch
  }

  async get(): Promise<string | undefined> {
    if (typeof this._source !== "function") return this._source
    const failure = this._failure
    const isPausing = failure?.resumedAt === resumedAt && Math.abs(realNow() - failure.at) < failure.pauseS
    if (isPausing && !this._fetch) throw failure.error
    const fetch = (this._fetch ??= (this.calls++, fetchToken(this._source)))
    let token
    try {
      token = this.newest = await fetch
      this._failure = undefined
      this._refusedSince = Infinity
      this._onOutcome()
      return token
    } catch (error) {
      // With half of the longest pause, this one is over when its caller tries again.
      const pauseS = Math.min(2 * (failure?.pauseS ?? PAUSE_S.first), PAUSE_S.max, longestPauseS() / 2)
      this._failure = { error, at: realNow(), pauseS, resumedAt }
      this._noteFailure(error as Error)
      throw error
    } finally {
      // Without a token nobody is signed in yet.
      if (this._fetch === fetch && !(this.kept = token)) this.drop()
    }
  }

  /** Asks the function apart from any connection, so a failure changes no state. It then returns nothing. */
  async peek(): Promise<string | void> {
    const source = this._source
    return typeof source === "function" ? fetchToken(source).catch(() => {}) : source
  }

  private _noteFailure(error: Error): void {
    if (isOffline() || NETWORK_ERROR.test(`${error.name} ${error.message}`)) this._refusedSince = Infinity
    else this._refusedSince = Math.min(this._refusedSince, now())
    if (now() - this._refusedSince >= ENDED_S) this._onOutcome(error)
  }

  /** Has the next `get` call the function, unless a call is under way. */
  expire(): void {
    if (this.kept) this.drop()
  }

  /** Drops the `refused` token unless it has been replaced. Without one it drops any, and a call that hangs. */
  drop(refused?: string): void {
    if (!refused || refused === this.kept) this._fetch = this.kept = undefined
  }
}

/**
 * Calls the token function, and checks its result. It fails only with an Error, whereas `wx` rejects with `{ errMsg }`.
 */
async function fetchToken(source: () => string | Promise<string>): Promise<string> {
  let token
  try {
    token = await source()
  } catch (error: any) {
    throw error?.message ? error : new Error(`the token function failed: ${error?.errMsg ?? error}`)
  }
  if (token && typeof token !== "string") throw new Error("the token function must return a string")
  return token
}
