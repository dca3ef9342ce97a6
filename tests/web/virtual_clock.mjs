// Replaces the timers and `performance.now`. Time jumps to the next timer when neither this program nor its servers have
// anything to do. virtual_clock.py speaks for the servers.
import { once } from "node:events"
import { Socket, connect } from "node:net"
import "node:tls"

const { searchParams } = new URL(import.meta.url)
const servers = connect({ host: "127.0.0.1", port: +searchParams.get("port"), noDelay: true })
await once(servers, "connect")
servers.unref()

let hasTraffic = false
for (const name of ["connect", "write", "emit"]) {
  const method = Socket.prototype[name]
  Socket.prototype[name] = function (...given) {
    hasTraffic ||= this !== servers
    return method.apply(this, given)
  }
}

/** The digests that other threads are computing, as for `publishOnce`. Time must not pass meanwhile. */
const digests = new Set()
const { digest } = crypto.subtle
crypto.subtle.digest = (...given) => {
  const result = digest.apply(crypto.subtle, given)
  digests.add(result)
  return result.finally(() => digests.delete(result))
}

let now = +searchParams.get("now")
let lastId = 0
let isRunning = false
const timers = new Map()

/** Tells the servers the time, and returns when both sides have dealt with all that the other has sent. */
async function settle() {
  do {
    hasTraffic = false
    await Promise.allSettled(digests)
    await new Promise(setImmediate)
    servers.write(String(now))
    await once(servers, "data")
    await new Promise(setImmediate)
  } while (hasTraffic || digests.size)
}

async function run() {
  isRunning = true
  servers.ref()
  for (await settle(); timers.size; await settle()) {
    const [id, timer] = [...timers].reduce((first, other) => (other[1].due < first[1].due ? other : first))
    if (timer.due > now) {
      now = timer.due // the servers hear of this before the timer can send them anything
      continue
    }
    if (timer.repeats) timer.due += timer.ms
    else timers.delete(id)
    timer.work(...timer.given)
  }
  servers.unref()
  isRunning = false
}

function add(repeats, work, delay, ...given) {
  const ms = Math.max(1, delay || 0)
  timers.set(++lastId, { due: now + ms, ms, repeats, work, given })
  if (!isRunning) void run()
  return lastId
}

globalThis.setTimeout = (...given) => add(false, ...given)
globalThis.setInterval = (...given) => add(true, ...given)
globalThis.clearTimeout = globalThis.clearInterval = (id) => void timers.delete(id)
globalThis.performance = { now: () => now }
