import { realNow } from "./platform.js"

/** How long the function's failure stands in for another call, so that all pages do not storm a login that is down. */
const PAUSE_S = { first: 0.02, max: 2 }

/**
 * A client's token. The user may change at any time, so each new connection and each push call asks the application's
 * function. Their attempts at one node after another share that token, until it is refused.
 */
export class Tokens {
  /** What the function has returned last. */
  newest: string | undefined
  readonly canRenew: boolean
  /** The same, until it is dropped. */
  kept: string | undefined
  /** How often the function has been called, which is also the number of its last token. */
  calls = 0
  private _fetch: Promise<string> | undefined
  private _failure?: { error: unknown; at: number; pauseS: number }

  constructor(private readonly _source?: string | (() => string | Promise<string>)) {
    this.canRenew = typeof _source === "function"
  }

  /** Whether `get` would reuse a token, which may lack a right that the user has now. */
  get isReused(): boolean {
    return !!this._fetch
  }

  async get(): Promise<string | undefined> {
    if (typeof this._source !== "function") return this._source
    const failure = this._failure
    if (failure && !this._fetch && Math.abs(realNow() - failure.at) < failure.pauseS) throw failure.error
    const fetch = (this._fetch ??= (this.calls++, fetchToken(this._source)))
    let token
    try {
      token = this.newest = await fetch
      this._failure = undefined
      return token
    } catch (error) {
      this._failure = { error, at: realNow(), pauseS: Math.min(2 * (failure?.pauseS ?? PAUSE_S.first), PAUSE_S.max) }
      throw error
    } finally {
      // Without a token nobody is signed in yet.
      if (this._fetch === fetch && !(this.kept = token)) this.drop()
    }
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

/** It fails only with an Error, whereas `wx` rejects with `{ errMsg }`. */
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
