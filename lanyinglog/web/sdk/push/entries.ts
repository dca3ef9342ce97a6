/** Reads the entries of an inbox from server-sent events, or in most hidden tabs from its list. */
import type { LanyingError } from "../errors.js"
import { userOfToken } from "../jwt.js"
import { onOnline } from "../platform/platform.js"
import type { Canceller, HttpResponse, Signal } from "../platform/types.js"
import type { Http, Leave } from "./http.js"
import { Tabs } from "./tabs.js"
import { follow } from "../platform/signals.js"

/**
 * The seconds between a node's keepalives, and those after which a stream counts as silent. A node may announce a
 * shorter interval, as it does while the stream is active.
 */
const [IDLE_KEEPALIVE_S, IDLE_SILENCE_S] = [25, 60]
/** The `Accept` header, which also asks for quick keepalives. Unlike `Prefer`, it needs no permission from CORS. */
const ACCEPT = "text/event-stream; prefer=quick-keepalives"
/** How long after a resumed list it reads the whole inbox again. An older entry may have come in during the break. */
const RECHECK_S = 60
/**
 * The seconds after which a tab without a stream fetches the list again: soon after a change, since its node may lag,
 * and then rarely.
 */
const [CHANGED_POLL_S, IDLE_POLL_S] = [2, 30]

/**
 * Yields the JSON of unread entries until `signal` is aborted. It may repeat those that are `seen`. `removeIf` gets a
 * test for the ids that are no longer unread.
 */
export async function* readEntries(
  http: Http,
  signal: Signal,
  timeout: number,
  _seen: ReadonlySet<string>,
  onCurrent: () => void,
  removeIf: (isGone: (id: string) => boolean) => void,
): AsyncGenerator<any, void, undefined> {
  if (!globalThis.document || !globalThis.navigator?.locks)
    return yield* streamEntries(http, signal, timeout, onCurrent, removeIf)
  const tabs = new Tabs(signal)
  let wasCurrent = false
  const current = () => {
    wasCurrent = true
    tabs.join(`lanyinglog-inbox ${userOfToken(http.lastToken) ?? ""}`)
    onCurrent()
  }
  for (let pollS = IDLE_POLL_S; !signal.aborted;) {
    const [isStreaming, turn] = tabs.nextTurn()
    if (isStreaming) {
      yield* streamEntries(http, turn, timeout, current, removeIf, () => tabs.announceChange())
      continue
    }
    const list = await http.call("GET", "inbox?unread=true", undefined, { timeout, signal }).catch((error) => {
      if (!signal.aborted) throw error
    })
    if (!list) return
    removeIf((id) => !list.notifications.some((entry: any) => entry.id === id))
    for (const fields of list.notifications) if (!signal.aborted) yield fields
    if (!wasCurrent) current()
    await http.context.sleep(pollS * (0.5 + Math.random() / 2), turn)
    pollS = turn.aborted ? CHANGED_POLL_S : IDLE_POLL_S
  }
}

async function* streamEntries(
  http: Http,
  signal: Signal,
  timeout: number,
  onCurrent: () => void,
  removeIf: (isGone: (id: string) => boolean) => void,
  onChange?: () => void,
): AsyncGenerator<any, void, undefined> {
  /** Where the list of unread entries broke off. On a slow link, no connection may last for all of it. */
  let after = ""
  const options = { timeout, signal, accept: ACCEPT }
  for (let attempt = 0; !signal.aborted; await http.backOff(attempt++, signal)) {
    const isResumed = !!after
    const opened = await http
      .request("GET", isResumed ? `inbox?after=${after}` : "inbox", undefined, options, async (...all) => all)
      .catch((error: LanyingError) => {
        if (!signal.aborted) throw error
      })
    if (!opened) return
    let isCurrent = false
    const listed = new Set<string>()
    for await (const { event, data } of eventsOf(http, ...opened, signal, isResumed)) {
      if (event === "current") {
        attempt = 0
        after = ""
        isCurrent = true
        if (!isResumed) removeIf((id) => !listed.has(id))
        onCurrent()
      }
      if (isCurrent && (event || data)) onChange?.()
      if (event === "removed") removeIf((id) => id === JSON.parse(data).id)
      if (event || !data) continue // after `expired`, the next request has a new token or fails
      const fields = JSON.parse(data)
      if (!isCurrent) {
        listed.add((after = fields.id))
        attempt = 0
      }
      yield fields
    }
  }
}

/** The server-sent events of `response`, until it ends, breaks, falls silent, or is due for a recheck. */
async function* eventsOf(
  http: Http,
  response: HttpResponse,
  connection: Canceller,
  leave: Leave,
  signal: Signal,
  isResumed: boolean,
) {
  const reader = (response as Response).body!.pipeThrough(new TextDecoderStream()).getReader()
  const unfollow = follow(signal, connection)
  const stopListening = onOnline(() => connection.abort())
  let recheck: ReturnType<typeof setTimeout> | undefined
  const { link } = http.context.servers
  // While its loop waits for a receipt, nobody reads the stream, or notices its silence.
  const suspect = { closeIfQuiet: () => connection.abort() }
  link.suspects.add(suspect)
  try {
    for (let rest = "", keepaliveS = IDLE_KEEPALIVE_S; ;) {
      const silenceS = keepaliveS < IDLE_KEEPALIVE_S ? keepaliveS + link.answerS(0) + link.patience : IDLE_SILENCE_S
      const timer = setTimeout(() => {
        leave(`${response.url} is silent`, silenceS)
        connection.abort()
      }, 1000 * silenceS)
      const part = await reader.read().catch(() => null)
      clearTimeout(timer)
      if (!part || part.done) return
      const events = (rest + part.value).split("\n\n")
      rest = events.pop()!
      for (const text of events) {
        if (signal.aborted) return
        keepaliveS = Number(/^: keepalive (\d+)/.exec(text)?.[1] ?? keepaliveS)
        if (isResumed && text.startsWith("event: current"))
          recheck = setTimeout(() => connection.abort(), 1000 * RECHECK_S)
        yield Object.fromEntries(text.split("\n").map((line) => line.split(/: (.*)/s))) as Record<string, string>
      }
    }
  } finally {
    clearTimeout(recheck)
    link.suspects.delete(suspect)
    unfollow()
    stopListening()
    connection.abort()
  }
}
