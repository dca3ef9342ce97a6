/** The places that subscriptions save with `remember`, in a storage that may be asynchronous. */
import { userOfToken } from "../jwt.js"
import { now } from "../network/connection.js"
import type { Servers } from "../network/discovery.js"
import type { PlaceStorage } from "../platform/types.js"

/** How long a connected client waits for its token function. After that, the last token names the user. */
const PEEK_S = 2
/** The newest place of each name that is being written. One write at a time, or an older place might win. */
const unsaved = new WeakMap<PlaceStorage, Map<string, string>>()

/**
 * The name under which the current user's position in `filters` is saved. Another user, or other filters, may have
 * unread messages before that position. It keeps a connection open until the subscription is `ready`.
 */
export async function fullName(
  servers: Servers,
  name: string,
  filters: string[],
  timeout: number,
  wanted: () => boolean,
  ready: () => Promise<void>,
): Promise<string> {
  const { pool, tokens } = servers
  const { calls } = tokens
  if (tokens.canRenew) {
    // The search for a node asks the token function until somebody is signed in.
    const deadline = now() + timeout
    const conn = await pool.acquire(() => wanted() && now() < deadline)
    if (!conn) throw servers.unavailable(timeout, "definite")
    const release = () => pool.release(conn)
    ready().then(release, release)
  }
  // If the connection was open already, somebody else may have signed in since.
  const token = (tokens.calls === calls && (await withinPeekTime(tokens.peek()))) || tokens.newest
  return JSON.stringify([name, userOfToken(token ?? ""), ...[...new Set(filters)].sort()])
}

function withinPeekTime(asking: Promise<string | void>): Promise<string | void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, 1000 * PEEK_S)
    void asking.then(resolve).then(() => clearTimeout(timer))
  })
}

/** The place that is saved under `name`. Without one, it takes over that of `bareName`, which 0.11.1 has saved. */
export async function loadPlace(storage: PlaceStorage, name: string, bareName: string): Promise<string | undefined> {
  const own = unsaved.get(storage)?.get(name) ?? (await storage.getItem(`lanyinglog:${name}`))
  if (own) return own
  const unowned = await storage.getItem(`lanyinglog:${bareName}`)
  if (!unowned) return
  await storage.setItem(`lanyinglog:${name}`, unowned)
  await storage.setItem(`lanyinglog:${bareName}`, "")
  return unowned
}

/**
 * Saves `place` under `name`. It throws what a synchronous storage throws. Nobody waits for an asynchronous one, so its
 * error goes to `onFailure`.
 */
export function savePlace(
  storage: PlaceStorage,
  name: string,
  place: string,
  onFailure: (error: unknown) => void,
): void {
  const places = unsaved.get(storage) ?? new Map<string, string>()
  if (!places.has(name)) {
    const writing = storage.setItem(`lanyinglog:${name}`, place) as Promise<unknown> | undefined
    if (!writing?.then) return
    writing.catch(onFailure).then(() => {
      const newest = places.get(name)!
      places.delete(name)
      if (newest !== place) savePlace(storage, name, newest, onFailure)
    })
  }
  unsaved.set(storage, places.set(name, place))
}
