/** The state of a client as its application sees it, which sums up the connections to all logs. */
import type { NodeFailure } from "./failure.js"
import { inMicrotask } from "../platform/platform.js"
import type { Reachability } from "./reachability.js"

export type StateName = "idle" | "connecting" | "connected" | "reconnecting" | "unauthorized" | "closed"

export interface ClientState {
  readonly name: StateName
  readonly cause: NodeFailure | null
}
export type StateListener = (state: ClientState) => unknown

export class StateReporter {
  _state: ClientState = Object.freeze({ name: "idle", cause: null })
  readonly _parts = new Set<Reachability>()
  /** Why nodes refuse the token or the certificate, while they do. It outlasts the call that was refused. */
  _refusal: NodeFailure | undefined
  /** The error of the token function, while that keeps failing. */
  _tokenFailure: NodeFailure | undefined
  /** Called at each update, even if the state keeps its name. */
  _onAttempts: ((failure?: NodeFailure) => void) | undefined
  private readonly _listeners = new Set<StateListener>()
  /** Whether the client has had a connection since it was last idle. */
  private _wasConnected = false

  /**
   * Calls `listener` whenever the state's name changes, and logs what it throws. Returns a function that removes it.
   */
  _listen(listener: StateListener): () => void {
    const guarded = async (state: ClientState) => {
      try {
        await listener(state)
      } catch (error) {
        console.warn("lanyinglog:", error)
      }
    }
    this._listeners.add(guarded)
    return () => void this._listeners.delete(guarded)
  }

  /**
   * Derives the state from the connections of all logs. It works in a microtask, so that no listener runs in the middle
   * of a change.
   */
  _update(): void {
    inMicrotask(() => {
      const parts = [...this._parts]
      const cause = parts.map((part) => part._cause).find(Boolean)
      const isSeeking = parts.some((part) => part._seekers)
      const hasConnection = parts.some((part) => part._connections.size)
      this._wasConnected ||= hasConnection
      const refusal = this._tokenFailure ?? this._refusal
      if (refusal) this._set("unauthorized", refusal)
      else if (cause && this._wasConnected) this._set("reconnecting", cause)
      else if (hasConnection) this._set("connected")
      else if (cause || isSeeking) this._set("connecting", cause)
      else {
        this._wasConnected = false
        this._set("idle")
      }
      this._onAttempts?.(parts.map((part) => part._failedAttempt).find(Boolean))
    })
  }

  _set(name: StateName, cause: NodeFailure | null = null): void {
    const before = this._state
    const state = Object.freeze({ name, cause })
    if (before.name === "closed" || JSON.stringify(before) === JSON.stringify(state)) return
    this._state = state
    if (name === before.name) return
    for (const listener of [...this._listeners]) {
      // An earlier listener may have closed the client, or removed this one.
      if (this._state === state && this._listeners.has(listener)) listener(state)
    }
  }
}
