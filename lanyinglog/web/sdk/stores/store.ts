/** What all stores share: they work only while they have listeners, and make one snapshot of many changes. */
import { Scope } from "./scope.js"
import { keepUnchanged } from "./snapshots.js"

/** How long changes are collected for one snapshot: about two frames of a screen. */
const COALESCE_MS = 30

export interface Store<Snapshot> {
  /** Calls `listener` after each new snapshot. Returns a function that removes it. */
  subscribe(listener: () => void): () => void
  /**
   * Returns the present snapshot, which is the same object until something changes. A new one keeps the parts that have
   * not changed.
   */
  getSnapshot(): Snapshot
  /** The snapshot before anything is loaded, which a server and the hydrating page agree on. */
  getServerSnapshot(): Snapshot
}

/** A store that loads nothing, for `null` in place of a filter or a table. */
export function constantStore<Snapshot>(snapshot: Snapshot): Store<Snapshot> {
  return { subscribe: () => () => {}, getSnapshot: () => snapshot, getServerSnapshot: () => snapshot }
}

export abstract class LazyStore<Snapshot> implements Store<Snapshot> {
  onStop = () => {}
  /** The lifetime of the store's work. It exists only while the store works. */
  protected _scope: Scope | undefined
  private readonly _listeners = new Set<() => void>()
  private _initial: Snapshot | undefined
  private _snapshot: Snapshot | undefined
  private _timer: ReturnType<typeof setTimeout> | undefined

  /** Begins the work. When `scope` ends, the store must forget what it has loaded. */
  protected abstract _start(scope: Scope): void
  protected abstract _makeSnapshot(): Snapshot

  readonly getServerSnapshot = (): Snapshot => (this._initial ??= this._makeSnapshot())
  readonly getSnapshot = (): Snapshot => this._snapshot ?? this.getServerSnapshot()

  readonly subscribe = (listener: () => void): (() => void) => {
    // A listener's error must not reach the code that sends lines, or keep other listeners from their turn.
    const guarded = () => {
      try {
        listener()
      } catch (error) {
        console.error("lanyinglog:", error)
      }
    }
    this._listeners.add(guarded)
    if (!this._scope) {
      this.getServerSnapshot() // it must be made before anything is loaded
      this._scope = new Scope()
      this._start(this._scope)
    }
    return () => {
      this._listeners.delete(guarded)
      setTimeout(() => this._stopIfUnused(), 0) // StrictMode and a remount subscribe again at once
    }
  }

  private _stopIfUnused(): void {
    const scope = this._scope
    if (!scope || this._listeners.size) return
    this._scope = undefined
    this._snapshot = undefined
    scope.end()
    this.onStop()
  }

  protected _notifySoon(): void {
    this._timer ??= setTimeout(() => this._notify(), COALESCE_MS)
  }

  protected _notify(): void {
    clearTimeout(this._timer)
    this._timer = undefined
    if (!this._scope) return
    const before = this.getSnapshot()
    this._snapshot = keepUnchanged(before, this._makeSnapshot())
    if (this._snapshot === before) return
    for (const listener of [...this._listeners]) {
      if (this._listeners.has(listener)) listener()
    }
  }
}
