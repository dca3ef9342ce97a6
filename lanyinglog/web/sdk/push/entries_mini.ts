/** `push/entries.ts` for apps, whose requests can't stream: long polls for the unread ids, and fetches what is new. */
import { ACTIVE_S } from "../network/link.js"
import { newCanceller, onResume } from "../platform/platform.js"
import type { Signal } from "../platform/types.js"
import { type Http, LIST_S_MAX } from "./http.js"
import { follow } from "../platform/signals.js"

const WAIT_S = 25
/** How long a poll waits after an entry. Such polls are short, so that they show a silent node. */
const ACTIVE_WAIT_S = 1.5
const POLL_S_MAX = WAIT_S + 12

export async function* readEntries(
  http: Http,
  closed: Signal,
  timeout: number,
  seen: ReadonlySet<string>,
  onCurrent: () => void,
  removeIf: (isGone: (id: string) => boolean) => void,
): AsyncGenerator<any, void, undefined> {
  let quietS = ACTIVE_S
  // Without a tag, the node answers at once.
  for (let tag = "", attempt = 0; !closed.aborted; await http.backOff(attempt++, closed)) {
    const polled = await poll(http, closed, tag, quietS < ACTIVE_S ? ACTIVE_WAIT_S : WAIT_S, timeout, seen)
    if (closed.aborted) return
    if (polled) removeIf((id) => !polled.ids.includes(id))
    for (const entry of polled?.entries ?? []) if (!closed.aborted) yield entry
    if (polled?.entries) quietS = 0
    else if (polled?.tag === tag) quietS += ACTIVE_WAIT_S
    // The entries may have come from a node that is behind. With the new tag, the next poll would not notice that.
    const isComplete = polled?.ids.every((id) => seen.has(id))
    if (isComplete && !tag) onCurrent()
    if (isComplete || !polled) attempt = 0
    tag = isComplete ? polled!.tag : ""
  }
}

/**
 * Waits for the unread ids to differ from the tag `known`, and fetches the entries that are not `seen`. Returns nothing
 * if the inbox is closed, or the app resumes: a request from before may never be answered.
 */
async function poll(
  http: Http,
  closed: Signal,
  known: string,
  waitS: number,
  timeout: number,
  seen: ReadonlySet<string>,
) {
  const canceller = newCanceller()
  const { signal } = canceller
  const undo = [follow(closed, canceller), onResume(() => canceller.abort())]
  try {
    const waiting = known ? { timeout: timeout + waitS, waitS, attemptS: POLL_S_MAX } : { timeout }
    const path = `inbox/unread?wait=${waitS}${known && `&tag=${known}`}`
    const { ids, tag } = await http.call<{ ids: string[]; tag: string }>("GET", path, undefined, { signal, ...waiting })
    const first = ids.findIndex((id) => !seen.has(id))
    if (first < 0) return { ids, tag }
    const page = `inbox?unread=true${first ? `&after=${ids[first - 1]}` : ""}`
    const { notifications } = await http.call("GET", page, undefined, { signal, timeout, attemptS: LIST_S_MAX })
    // A later one waits for the next poll. If it were gone by then, the tag would not show that.
    return { ids, tag, entries: (notifications as { id: string }[]).filter(({ id }) => ids.includes(id)) }
  } catch (error) {
    if (!signal.aborted) throw error
  } finally {
    for (const step of undo) step()
  }
}
