// Runs the built stores in virtual time, in a context that has no more globals than a mini program.
import { readFileSync } from "node:fs"
import { runInNewContext } from "node:vm"
import { MemoryCluster, MemoryStorage, tokenOf } from "./twins.mjs"

const SOURCE = readFileSync(new URL("../../../lanyinglog/web/sdk/dist/stores.cjs", import.meta.url), "utf8")

export class Scene {
  cluster = new MemoryCluster()
  storage = new MemoryStorage()
  timers = new Set()
  #nowMs = 0
  #clockMs = 1.8e12

  constructor() {
    Date.now = () => Math.floor(this.#clockMs + this.#nowMs)
    const setTimeout = (work, ms) => {
      const timer = { work, dueMs: this.#nowMs + ms }
      this.timers.add(timer)
      return timer
    }
    this.globals = { module: {}, Date, console, setTimeout, clearTimeout: (timer) => this.timers.delete(timer) }
    runInNewContext(SOURCE, this.globals)
  }

  stepClock = (days) => (this.#clockMs += days * 86_400_000)

  pass = async (seconds = 5) => {
    const endMs = this.#nowMs + 1000 * seconds
    for (;;) {
      await new Promise(setImmediate)
      const [timer] = [...this.timers].sort((timer, other) => timer.dueMs - other.dueMs)
      if (!timer || timer.dueMs > endMs) break
      this.timers.delete(timer)
      this.#nowMs = timer.dueMs
      timer.work()
    }
    this.#nowMs = endMs
  }

  session = ({ user = "anna", ...options } = {}) => {
    const defaults = { user, token: () => tokenOf(user), storage: this.storage }
    return this.globals.module.exports.createSession(this.cluster.connect, { ...defaults, ...options })
  }

  /** A new tab that shows the room `chat.*`. */
  open = async (options) => {
    const session = this.session(options)
    const tab = Object.assign(watch(session.room("chat.*")), { session })
    await this.pass()
    return tab
  }
}

export function watch(store) {
  const snapshots = []
  return {
    snapshots,
    close: store.subscribe(() => snapshots.push(store.getSnapshot())),
    get now() {
      return store.getSnapshot()
    },
    get shown() {
      return this.now.lines.map(({ text, status }) => `${text} ${status}`).join(", ")
    },
  }
}

/** Prints the result of each claim, as one JSON object. */
export async function check(claims) {
  const results = {}
  for (const [claim, test] of Object.entries(claims))
    results[claim] = await test(new Scene()).then(
      () => "passed",
      (error) => error.stack,
    )
  console.log(JSON.stringify(results))
}
