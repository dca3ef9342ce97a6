/**
 * The service worker: shows each push, opens its URL or its button's on a click, and sends receipts for both. It also
 * registers a new subscription when the push service has ended the old one.
 *
 * It is a classic script, so that an application's own worker can load it with `importScripts`. A receipt that no node
 * takes is kept, and sent with the next one.
 */
import type { Action } from "./notification.js"
import {
  type PendingReceipt,
  type Registration,
  exchange,
  exclusively,
  registrationAt,
  registrationKey,
} from "./storage.js"

// TypeScript can't have the types of pages and of workers in one program.
declare const self: any

const PENDING_MAX = 100
/** How long one request may take. Browsers stop a worker that takes much longer than 30 s for an event. */
const ATTEMPT_MS = 8000
const RENEWAL_PAUSES_MS = [0, 3000, 12_000]
/**
 * The options of a notification that `overrides` may set. They omit `navigate`, with which the browser would open a URL
 * that we have not checked.
 */
const OPTIONS = ["icon", "badge", "requireInteraction", "silent", "vibrate", "lang", "dir"]

interface Payload {
  id: string
  title: string
  body?: string
  url?: string
  collapse?: string
  badge?: number
  image?: string
  actions?: Action[]
  options?: Record<string, unknown>
}
/**
 * What is kept with a shown notification. It has the registration, because another user may have signed in by the time
 * of the click.
 */
interface Shown {
  id: string
  url?: string
  actions?: Action[]
  registration?: Registration
}

/**
 * Returns the notification in a push event, or null if that is meant for another listener, in an application's own
 * worker.
 */
function payloadOf(event: any): Payload | null {
  try {
    const payload = event.data.json()
    return typeof payload.id === "string" && typeof payload.title === "string" ? payload : null
  } catch {
    return null
  }
}

async function show({ id, title, body, url, collapse, badge, image, actions, options }: Payload): Promise<void> {
  const registration = await registrationAt(self.registration.scope).catch(() => undefined)
  const shown: Shown = { id, url, actions, registration }
  // Delivery is at least once. With the same tag, a repeat replaces the first copy, silently.
  const tag = collapse ? `collapse ${collapse}` : id
  const [replaced] = await self.registration.getNotifications({ tag })
  const renotify = replaced !== undefined && replaced.data?.lanyinglog?.id !== id
  const plain = { body: body ?? "", tag, renotify, data: { lanyinglog: shown } }
  try {
    const allowed = Object.fromEntries(OPTIONS.map((name) => [name, options?.[name]]))
    const buttons = actions?.map((action) => ({ action: action.id, title: action.title }))
    await self.registration.showNotification(title, { ...allowed, image, actions: buttons, ...plain })
  } catch {
    await self.registration.showNotification(title, plain) // a wrong option must not cost the notification
  }
  await Promise.allSettled([setBadge(badge), report(shown, "delivered")])
}

async function setBadge(badge?: number): Promise<void> {
  if (badge !== undefined) await self.navigator.setAppBadge?.(badge)
}

async function open(url = "/"): Promise<void> {
  const { href, protocol } = new URL(url, self.location.origin)
  if (!/^https?:$/.test(protocol)) return
  const windows = await self.clients.matchAll({ type: "window", includeUncontrolled: true })
  await (windows.find((tab: any) => tab.url === href)?.focus() ?? self.clients.openWindow(href))
}

async function report({ id, registration }: Shown, status: PendingReceipt["status"], action?: string): Promise<void> {
  if (!registration) return
  const receipt = { id, status, action, secret: registration.secret, origins: registration.origins }
  const earlier = (await exchange("receipts", (all = []) => [...all, receipt].slice(-PENDING_MAX))) ?? []
  for (const unsent of [receipt, ...earlier]) {
    if (!(await send(unsent, "POST", "receipts", { id: unsent.id, status: unsent.status, action: unsent.action })))
      return
    await exchange("receipts", (all = []) =>
      all.filter((other) => other.id !== unsent.id || other.status !== unsent.status),
    )
  }
}

/**
 * Sends a request to one node after another, and returns the response of the first that takes it or rejects it for
 * good. Returns null if none does.
 */
async function send({ secret, origins }: Registration | PendingReceipt, method: string, path: string, body: object) {
  for (const origin of origins) {
    const response = await fetch(`${origin}/v1/push/${path}`, {
      method,
      headers: { authorization: `Device ${secret}` },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(ATTEMPT_MS),
    }).catch(() => null)
    if (response && response.status < 500 && response.status !== 429) return response
  }
  return null
}

/**
 * Subscribes again and registers that, from what `enable` has stored: the event may name neither subscription. Returns
 * false to ask for a retry.
 */
async function renew(): Promise<boolean> {
  const old = await registrationAt(self.registration.scope)
  if (!old?.renewal || old.scope !== self.registration.scope) return true
  const { provider, publicKey, auth } = old.renewal
  const options = { userVisibleOnly: true, applicationServerKey: publicKey }
  const token = (await self.registration.pushManager.subscribe(options)).toJSON()
  const response = await send(old, "PUT", "devices", { provider, token, previous_auth: auth })
  if (!response?.ok) return !!response
  const { device, secret } = await response.json()
  const renewed = { ...old, device, secret, renewal: { provider, publicKey, auth: token.keys.auth } }
  const before = await exchange(registrationKey(provider), (stored) => (stored?.renewal ? renewed : stored))
  if (!before?.renewal) await (await self.registration.pushManager.getSubscription())?.unsubscribe() // signed out meanwhile
  return true
}

async function renewWithRetries(): Promise<void> {
  for (const pauseMs of RENEWAL_PAUSES_MS) {
    await new Promise((resolve) => setTimeout(resolve, pauseMs))
    if (await exclusively(renew).catch(() => false)) return
  }
}

self.addEventListener("pushsubscriptionchange", (event: any) => event.waitUntil(renewWithRetries()))
self.addEventListener("push", (event: any) => {
  const payload = payloadOf(event)
  if (payload) event.waitUntil(show(payload))
})
self.addEventListener("notificationclick", (event: any) => {
  const shown: Shown | undefined = event.notification.data?.lanyinglog
  if (!shown) return
  event.notification.close()
  const action = shown.actions?.find((button) => button.id === event.action)
  event.waitUntil(
    Promise.allSettled([open(action?.url ?? shown.url ?? undefined), report(shown, "opened", action?.id)]),
  )
})
