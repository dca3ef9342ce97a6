/**
 * Whether a client has the connections that it needs to one log: either to its leader, or to any of its nodes.
 *
 * The client's state and the option `failFastAfter` are derived from this.
 */
import { setBackgroundTimer } from "./backoff.js"
import { type NodeConnection, now } from "./connection.js"
import type { NodeFailure } from "./failure.js"

/** How soon a user that has lost its connection seeks the next. After that it no longer needs one. */
const RETRY_MS = 1100

export class Reachability {
  /** The connections that have a user. */
  readonly _connections = new Set<NodeConnection>()
  /** The attempts to connect. Those to the leader have their own limit, so no publisher waits for subscriptions. */
  readonly _pending = new Set<NodeConnection>()
  /** How many users wait for a connection. */
  _seekers = 0
  /** Why a connection is missing. */
  _failure: NodeFailure | undefined
  /** Why the last attempt to get it has failed. A connection that was lost, and is replaced at once, leaves none. */
  _failedAttempt: NodeFailure | undefined
  /** Since when a connection has been sought in vain. */
  _unreachableSince = Infinity
  private _timer: ReturnType<typeof setTimeout> | undefined

  /**
   * Takes two callbacks. `_onChange` is called at each update. `_keepTrying` is called when no user tries any more, and
   * returns whether the client itself does.
   */
  constructor(
    private readonly _onChange: () => void,
    private readonly _keepTrying: () => boolean,
  ) {}

  /** Why a connection is missing or silent. */
  get _cause(): NodeFailure | undefined {
    return this._failure ?? [...this._connections].find((conn) => conn._isSilent)?._silence
  }

  /**
   * Whether any connection is not silent. A node that takes no further connection may still serve those that it has.
   */
  get _canServe(): boolean {
    return [...this._connections].some((conn) => !conn._isSilent)
  }

  _noteUnreachable(): void {
    this._unreachableSince = Math.min(this._unreachableSince, now())
    this._update()
  }
  _noteReached(): void {
    this._unreachableSince = Infinity
    if (!this._seekers) this._failure = this._failedAttempt = undefined
    this._update()
  }

  /**
   * Reports a change, and starts or stops the timer that notices when no user tries any more. Call it after each change
   * of a field.
   */
  _update(): void {
    if (this._seekers || (!this._failure && this._unreachableSince === Infinity)) {
      clearTimeout(this._timer)
      this._timer = undefined
    } else if (!this._timer) {
      this._timer = setBackgroundTimer(() => this._onAbandoned(), RETRY_MS)
    }
    this._onChange()
  }

  private _onAbandoned(): void {
    this._timer = undefined
    if (this._unreachableSince === Infinity || !this._keepTrying()) this._noteReached()
  }
}
