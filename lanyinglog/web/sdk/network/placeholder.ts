/**
 * Reconnects for a subscription that nobody reads, so that its user stays present, and `client.state` stays true.
 *
 * A placeholder subscribes to the same filters without credit. So it downloads nothing, and the subscription keeps its
 * buffer and its position, from which the next read continues.
 */
import { setBackgroundTimer, sleep } from "./backoff.js"
import { Kind, type NodeConnection, checked, now } from "./connection.js"
import { type Servers, isPermanent } from "./discovery.js"
import { IS_MINI, hasTcp } from "../platform/platform.js"
import type { Signal } from "../platform/types.js"
import { hold } from "./socket_limit.js"

/**
 * The seconds for which placeholders pause, try and stay in Node.js, which they all do together. A WebSocket keeps the
 * process alive, so a program that has nothing else to do ends in a pause. Presence outlasts it.
 */
const NODE_S = { pause: 3, attempt: 3, stay: 60 }
/** How long a connection must last to reset the backoff, even if no message arrived. */
export const STABLE_S = 3

let attemptAt = -Infinity

/**
 * Keeps a subscription without credit open until `signal` is aborted, and reconnects as needed. Throws a permanent
 * error.
 */
export async function runPlaceholder(servers: Servers, header: object, signal: Signal): Promise<void> {
  const { pool } = servers
  const backoff = servers.backoff(false)
  while (!signal.aborted) {
    let deadline = Infinity
    if (hasTcp()) {
      if (attemptAt <= now()) attemptAt = Math.max(now(), attemptAt + NODE_S.attempt) + NODE_S.pause
      await sleep(attemptAt - now(), signal, setBackgroundTimer)
      deadline = now() + NODE_S.attempt
    } else await backoff.wait(signal)
    if (signal.aborted) return
    const conn = await pool.acquire(() => !signal.aborted && now() < deadline)
    if (!conn) continue
    const openedAt = now()
    await subscribe(servers, conn, header, signal)
    if (now() - openedAt > STABLE_S) backoff.reset()
  }
}

/** Subscribes on `conn` without credit, and releases `conn` when that subscription has ended. */
async function subscribe({ pool }: Servers, conn: NodeConnection, header: object, signal: Signal): Promise<void> {
  let request = 0
  let leave = () => {}
  let timer: ReturnType<typeof setTimeout> | undefined
  try {
    if (signal.aborted) return
    if (IS_MINI) hold(conn)
    await new Promise<void>((resolve, reject) => {
      leave = resolve
      signal.addEventListener("abort", leave)
      if (hasTcp()) timer = setTimeout(leave, 1000 * (NODE_S.stay - (now() % NODE_S.stay)))
      const withoutCredit = { ...header, start: { new: true }, credit_messages: 0, credit_bytes: 0 }
      request = conn.request(Kind.subscribe, withoutCredit, (frame) => {
        try {
          checked(frame)
        } catch (error) {
          reject(error)
        }
      })
    })
  } catch (error) {
    if (!isPermanent(error)) pool.retire(conn, error)
    else if (error.code !== "trimmed") throw error
  } finally {
    clearTimeout(timer)
    signal.removeEventListener("abort", leave)
    pool.release(conn, request)
  }
}
