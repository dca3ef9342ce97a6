/**
 * The user's notifications, read and unread.
 *
 * The inbox's stream decides what is unread. It does not say whether an entry that leaves was read, replaced,
 * withdrawn or cancelled. So such an entry counts as read until the whole list has been fetched again.
 */
import type { Client, ListedEntry } from "../client.js"
import { type FeedSnapshot, FeedStore } from "./feed.js"
import { keepTrying } from "./retries.js"
import type { Scope } from "./scope.js"
import { closeSystemNotifications } from "./system_notifications.js"

/** How many entries an inbox holds for certain. Beyond that, a new entry may push the oldest out. */
const INBOX_ENTRIES = 100
/** The most entries that the store keeps, which is more than an inbox holds. */
const ENTRIES_MAX = 1_000
/** The pause between two fetches of the list, so that entries that leave together share one. */
const LIST_PAUSE_S = 0.25
/** How often the list is fetched again while it comes from a node that lags behind the stream. */
const RELISTS_MAX = 8
/** After how long without a node the snapshot has an error. The state of the client does not cover HTTP. */
const OUTAGE_S = 30

export interface InboxSnapshot extends FeedSnapshot {
  /** The notifications, newest first. */
  readonly notifications: readonly ListedEntry[]
  readonly unread: number
  readonly isLoaded: boolean
  /** Marks the shown notifications as read. They then wake no device. */
  markAllRead(): void
}

interface Reading {
  readonly client: Client
  readonly scope: Scope
  readonly entries: Map<string, ListedEntry>
  isListDue: boolean
  isListing: boolean
  relistsLeft: number
}

export class InboxStore extends FeedStore<InboxSnapshot> {
  private _shown: Reading | undefined

  protected async _follow(client: Client, scope: Scope): Promise<void> {
    const entries = new Map<string, ListedEntry>()
    const reading = { client, scope, entries, isListDue: false, isListing: false, relistsLeft: 0 }
    const stream = client.push.inbox({
      timeout: OUTAGE_S,
      onCurrent: () => void this._keepListed(reading),
      onRemoved: (id) => {
        const entry = entries.get(id)
        if (entry) entries.set(id, { ...entry, read: true })
        this._notifySoon()
        void this._keepListed(reading)
      },
    })
    scope.onEnd(() => stream.close())
    for await (const entry of stream) {
      entries.set(entry.id, { ...entry, read: false })
      if (entries.size > ENTRIES_MAX) entries.delete(entries.keys().next().value!)
      const mayDisplaceRead = [...entries.values()].some((held) => held.read) // the stream would not report that
      if (mayDisplaceRead && (entry.collapse || entries.size > INBOX_ENTRIES)) void this._keepListed(reading)
      this._notifySoon()
    }
  }

  private async _keepListed(reading: Reading): Promise<void> {
    reading.isListDue = true
    reading.relistsLeft = RELISTS_MAX
    if (reading.isListing) return
    reading.isListing = true
    while (reading.isListDue) {
      reading.isListDue = false
      await this._call(reading.scope, () => this._list(reading))
      await reading.scope.sleep(LIST_PAUSE_S)
    }
    reading.isListing = false
  }

  private async _list(reading: Reading): Promise<void> {
    const { client, scope, entries } = reading
    const readBefore = [...entries.values()].filter((entry) => entry.read)
    const listed = await client.push.notifications()
    if (scope.isEnded) return
    const listedIds = new Set(listed.map((entry) => entry.id))
    const goneIds = readBefore.map(({ id }) => id).filter((id) => !listedIds.has(id))
    for (const id of goneIds) entries.delete(id)
    void closeSystemNotifications(goneIds)
    for (const entry of listed) {
      if (entry.read) entries.set(entry.id, entry)
    }
    // Such a list does not say yet whether the entry was read or withdrawn.
    const isBehind = listed.some((entry) => !entry.read && entries.get(entry.id)?.read)
    if (isBehind && reading.relistsLeft-- > 0) reading.isListDue = true
    this._shown = reading
  }

  private _call(scope: Scope, call: () => Promise<void>): Promise<void> {
    const attempt = async () => {
      await call()
      if (!scope.isEnded) this._setError(null)
    }
    return keepTrying(scope, attempt, (error) => this._setError(error))
  }

  private readonly _markAllRead = (): void => {
    const { notifications, unread } = this.getSnapshot()
    if (!this._shown || !unread) return
    const { client, scope } = this._shown
    void this._call(scope, () => client.push.markAllRead(notifications[0].id))
  }

  protected _forget(): void {
    this._shown = undefined
  }

  protected _makeSnapshot(): InboxSnapshot {
    const notifications = [...(this._shown?.entries.values() ?? [])]
    notifications.sort((entry, other) => (entry.id > other.id ? -1 : 1)) // ids sort by time
    return {
      notifications,
      unread: notifications.filter((entry) => !entry.read).length,
      isLoaded: !!this._shown,
      error: this._error,
      markAllRead: this._markAllRead,
      retry: this._retry,
    }
  }
}
