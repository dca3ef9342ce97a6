/** A user's inbox as a list, and as an async iterator of what is unread, oldest first, and then what arrives. */
import type { Action } from "./notification.js"
import type { Canceller, Signal } from "../platform/types.js"
import { readEntries } from "./entries.js"
import { type Http, LIST_S_MAX } from "./http.js"
import { follow } from "../platform/signals.js"

/**
 * How many ids of yielded entries are remembered. It is more than an inbox holds, so that nothing which a node sends
 * again after a reconnect is yielded twice.
 */
const SEEN_MAX = 1000

export interface InboxOptions {
  /** How many seconds the iterator, and an entry's `confirm` and `open`, wait for a node. The default is for ever. */
  timeout?: number
  /** An `AbortSignal` that closes the inbox. */
  signal?: Signal
  /** Called once everything that was unread at the start has been yielded, and again after each reconnect. */
  onCurrent?: () => void
  /** Called when an entry that was yielded is read, here or on another device, or is replaced, withdrawn or cancelled. */
  onRemoved?: (id: string) => void
}
export interface InboxEntry {
  id: string
  title: string
  body?: string
  url?: string
  data?: Record<string, unknown>
  category?: string
  /** A key by which it replaces an earlier entry that has the same. */
  collapse?: string
  image?: string
  actions?: Action[]
  /** The providers whose devices it wakes, if not all. Leave out another app's entry, and do not confirm it. */
  providers?: string[]
  broadcast: boolean
  /** When it was sent, in seconds since the epoch. `time` is the same moment. */
  created: number
  time: Date
  /** Marks it as read. No device is woken for it afterwards, and no later `inbox()` yields it. */
  confirm(): Promise<void>
  /** Like `confirm`, and reports that the user opened it, or its button with the id `action`. */
  open(action?: string): Promise<void>
}
export interface ListedEntry extends InboxEntry {
  /** Whether it had been read, on any device, when it was listed. */
  read: boolean
}
export interface NotificationsOptions {
  /** How many seconds the call, and an entry's `confirm` and `open`, wait for a node. The default is the client's. */
  timeout?: number
}

function entryOf(fields: any, report: (receipt: object) => Promise<void>): ListedEntry {
  const { id } = fields
  return {
    ...fields,
    time: new Date(1000 * fields.created),
    confirm: () => report({ id, status: "confirmed" }),
    // As a listener, it gets an event.
    open: (action) => report({ id, status: "opened", action: typeof action === "string" ? action : undefined }),
  }
}

export async function listInbox(http: Http, { timeout }: NotificationsOptions): Promise<ListedEntry[]> {
  const { notifications } = await http.call("GET", "inbox", undefined, { timeout, attemptS: LIST_S_MAX })
  const report = async (receipt: object) => {
    await http.call("POST", "receipts", receipt, { timeout })
  }
  return notifications.map((fields: object) => entryOf(fields, report)).reverse()
}

/**
 * Yields the unread entries, and then each new one. It reconnects for ever, until it or the client is closed, or an
 * error that a retry can't fix.
 */
export async function* followInbox(
  http: Http,
  options: InboxOptions,
  closed: Canceller,
): AsyncGenerator<InboxEntry, void, undefined> {
  const undo = [http.context.signal, options.signal].map((cause) => cause && follow(cause, closed))
  try {
    yield* newEntries(http, options, closed.signal)
  } finally {
    closed.abort()
    for (const step of undo) step?.()
  }
}

async function* newEntries(
  http: Http,
  { timeout = Infinity, onCurrent = () => {}, onRemoved }: InboxOptions,
  signal: Signal,
): AsyncGenerator<InboxEntry, void, undefined> {
  const seen = new Set<string>()
  const unread = new Set<string>()
  const removeIf = (isGone: (id: string) => boolean) => {
    for (const id of unread) if (isGone(id) && unread.delete(id)) onRemoved?.(id)
  }
  if (signal.aborted) return await http.backOff(0, signal) // or a caller that retries at once would freeze its page
  // Once, because a reconnect is no visit. It only helps to learn the best hour, so a failure does not matter.
  http.call("POST", "visits").catch(() => {})
  for await (const fields of readEntries(http, signal, timeout, seen, onCurrent, removeIf)) {
    if (seen.has(fields.id)) continue
    for (const ids of [seen, unread]) if (ids.add(fields.id).size > SEEN_MAX) ids.delete(ids.values().next().value!)
    // A receipt outlasts an outage as its loop does. Once that has ended, it is an ordinary call.
    yield entryOf(fields, async (receipt) => {
      const send = (options?: object) => http.call("POST", "receipts", receipt, options)
      await send({ timeout, signal }).catch((error) => (signal.aborted ? send() : Promise.reject(error)))
    })
  }
}
