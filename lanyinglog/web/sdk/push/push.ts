/**
 * `client.push`: the devices, inbox and preferences of the token's user. Its work is done by a second file, which is
 * loaded on first use, so that pages without push do not pay for it.
 */
import { checkOptions } from "../errors.js"
import { askToNotify, newCanceller } from "../platform/platform.js"
import type { Canceller } from "../platform/types.js"
import type * as Bundle from "./bundle.js"
import type { PushContext } from "./context.js"
import { loadPushCode } from "./download.js"
import type { RequestOptions } from "./http.js"
import type { InboxEntry, InboxOptions, ListedEntry, NotificationsOptions } from "./inbox.js"
import type { DisableOptions, EnableOptions } from "./subscription.js"
import { follow } from "../platform/signals.js"

export interface Preferences {
  /** Categories that wake no device. */
  off: string[]
  /** From and until when notifications with a category are held, such as `["23:00", "07:00"]`. */
  quiet: [from: string, until: string] | null
  /** Whether delivery may learn from the user's visits. */
  personalise: boolean
  /** For each category, whether the user has given or withdrawn consent. `prefer` merges it by category. */
  consent: Record<string, boolean | null>
  /** An IANA time zone, without which `quiet` is refused. `enable` sets that of the browser. */
  zone: string | null
  /** The language of templates, in place of each device's own. It is absent until it is set, and null removes it. */
  language?: string | null
}
export interface Device {
  id: string
  provider: string
  /** When it was registered, and when it was last seen, in seconds since the epoch. */
  registered: number
  seen: number
  /** Why nothing is sent to it until it registers again. */
  suspended: string | null
  language?: string
}

export interface ImportedDevice {
  user: string
  provider: string
  /** The provider's token, or a browser's subscription. */
  token: string | { endpoint: string; keys: Record<string, string> }
  zone?: string
  language?: string
}

export interface DeviceOptions {
  /** The device's secret, which `register` has returned. It is sent in place of the client's token. */
  secret?: string
  timeout?: number
}

export class Push {
  private _http: Bundle.Http | undefined

  /** @internal */
  constructor(private readonly _context: PushContext) {}

  /**
   * Loads the push code, and returns it with its HTTP client. Only an inbox passes a `timeout` to retry the download. A
   * call would take its token afterwards, and might act for the next user.
   */
  private async _load(timeout = 0, signal = this._context.signal): Promise<[typeof Bundle, Bundle.Http]> {
    const bundle = await loadPushCode(timeout, signal)
    return [bundle, (this._http ??= new bundle.Http(this._context))]
  }

  /** @internal */
  async callHttp(method: string, path: string, body?: unknown, options?: RequestOptions): Promise<any> {
    const [, http] = await this._load()
    return http.call(method, path, body, options)
  }

  /**
   * Asks the user for permission, installs the service worker, and registers this browser, its time zone and language.
   * Returns the device's id. Call it from a click at first, and on each later visit, because subscriptions expire.
   */
  async enable(options: EnableOptions = {}): Promise<string> {
    checkOptions(options, "provider serviceWorker timeout")
    await askToNotify() // before anything else is awaited: browsers ask only right after a click
    const [bundle, http] = await this._load()
    return bundle.enable(http, options)
  }

  /** Unsubscribes this browser and removes its registration. Call it when the user signs out, with the `provider` of `enable`. */
  async disable(options: DisableOptions = {}): Promise<void> {
    checkOptions(options, "provider timeout")
    const [bundle, http] = await this._load()
    return bundle.disable(http, options)
  }

  /**
   * Registers this phone with the `token` that its `provider` has given it. Call it at each start and sign-in, and when
   * that token changes. The `secret` lets the app report and sign out after the user's session has ended. Unless
   * `applied`, no pusher has stored it yet. Until one has, sign out with the user's token.
   */
  async register(
    provider: string,
    token: string,
    options: { zone?: string; language?: string; timeout?: number } = {},
  ): Promise<{ device: string; secret: string; applied: boolean; warnings?: string[] }> {
    const { zone, language, timeout } = checkOptions(options, "zone language timeout")
    return this.callHttp("PUT", "devices", { provider, token, zone, language }, { timeout })
  }
  /** Reports what became of the notification `id`. `action` is the id of the button that opened it. */
  async report(
    id: string,
    status: "delivered" | "confirmed" | "opened",
    options?: DeviceOptions & { action?: string },
  ): Promise<void> {
    checkOptions(options, "action secret timeout")
    await this.callHttp("POST", "receipts", { id, status, action: options?.action }, options)
  }
  /** Removes `device`, if it is still the user's. Call it when the user signs out. */
  async unregister(device: string, options?: DeviceOptions): Promise<void> {
    checkOptions(options, "secret timeout")
    await this.callHttp("DELETE", "devices?device=" + encodeURIComponent(device), undefined, options).catch((error) => {
      if (!options?.secret || error.code !== "bad_token") throw error // a secret ends with its registration
    })
  }

  /** Changes the given preferences, and leaves the others. */
  async prefer(changes: Partial<Preferences>): Promise<void> {
    await this.callHttp("PUT", "preferences", changes)
  }
  preferences(): Promise<Preferences> {
    return this.callHttp("GET", "preferences")
  }
  async devices(): Promise<Device[]> {
    return (await this.callHttp("GET", "devices")).devices
  }
  /** For administrators: brings up to 1,000 devices from another system. Known ones stay, unless `overwrite`. */
  async importDevices(
    devices: ImportedDevice[],
    options?: { overwrite?: boolean },
  ): Promise<{ imported: number; known: number }> {
    return this.callHttp("POST", "devices/import", { ...checkOptions(options, "overwrite"), devices })
  }
  /** The decisions about notification `id`, and what became of it. */
  why(id: string): Promise<{ summary: string; steps: { at: number; status: string; reason: string | null }[] }> {
    return this.callHttp("GET", "why/" + encodeURIComponent(id))
  }

  /** The entries of the inbox, newest first, including those that are read. It marks none as read. */
  async notifications(options: NotificationsOptions = {}): Promise<ListedEntry[]> {
    checkOptions(options, "timeout")
    const [bundle, http] = await this._load()
    return bundle.listInbox(http, options)
  }
  /** The number of unread entries in the inbox. That is the badge `"unread"`. */
  async countUnread(): Promise<number> {
    return (await this.callHttp("GET", "inbox/unread")).unread
  }
  /** The ids of the unread entries. One that `inbox` has yielded is missing once it is read, replaced or cancelled. */
  async unreadIds(): Promise<string[]> {
    return (await this.callHttp("GET", "inbox?unread=true")).notifications.map((entry: InboxEntry) => entry.id)
  }
  /** Marks the whole inbox as read. With `through`, the id of the newest entry that was shown, newer ones stay. */
  async markAllRead(through?: string): Promise<void> {
    await this.callHttp("POST", "inbox/read" + (through ? "?through=" + encodeURIComponent(through) : ""))
  }

  /** Yields what is unread, oldest first, and then what arrives, until the loop is left, or it or the client is closed. */
  inbox(options: InboxOptions = {}): AsyncGenerator<InboxEntry, void, undefined> & { close(): void } {
    checkOptions(options, "timeout signal onCurrent onRemoved")
    const closed = newCanceller()
    const close = () => closed.abort()
    const entries = this._followInbox(options, closed)
    // A generator's own `return` would wait for the next entry.
    const leave = entries.return.bind(entries)
    return Object.assign(entries, { close, return: () => (close(), leave()) })
  }
  private async *_followInbox(options: InboxOptions, closed: Canceller): AsyncGenerator<InboxEntry, void, undefined> {
    const { signal } = closed
    const undo = [this._context.signal, options.signal].map((cause) => cause && follow(cause, closed))
    try {
      const loaded = await this._load(options.timeout ?? Infinity, signal).catch((error) => {
        if (!signal.aborted) throw error
      })
      if (!loaded) return
      const [bundle, http] = loaded
      yield* bundle.followInbox(http, options, closed)
    } finally {
      for (const step of undo) step?.()
    }
  }
}
