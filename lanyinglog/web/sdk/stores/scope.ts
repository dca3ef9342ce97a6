/** The lifetime of some work, and what ends with it. Mini programs have no `AbortController`. */
export class Scope {
  isEnded = false
  private readonly _cleanups = new Set<() => void>()

  /** Calls `cleanup` at the end, or at once if that has passed. Returns a function that withdraws it. */
  onEnd(cleanup: () => void): () => void {
    if (this.isEnded) cleanup()
    else this._cleanups.add(cleanup)
    return () => void this._cleanups.delete(cleanup)
  }

  /** A scope that ends with this one at the latest. */
  child(): Scope {
    const child = new Scope()
    child.onEnd(this.onEnd(() => child.end()))
    return child
  }

  /** Waits for `seconds`, or until the scope ends. */
  sleep(seconds: number): Promise<void> {
    const sleeping = this.child()
    const timer = setTimeout(() => sleeping.end(), 1000 * seconds)
    sleeping.onEnd(() => clearTimeout(timer))
    return new Promise((resolve) => sleeping.onEnd(resolve))
  }

  end(): void {
    if (this.isEnded) return
    this.isEnded = true
    for (const cleanup of this._cleanups) cleanup()
    this._cleanups.clear()
  }
}
