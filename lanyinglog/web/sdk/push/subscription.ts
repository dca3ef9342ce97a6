/** Subscribes this browser to Web Push, and registers it as a device of the token's user. */
import { LanyingError } from "../errors.js"
import type { Http } from "./http.js"
import { exchange, exclusively, registrationKey } from "./storage.js"

/** `ServiceWorkerRegistration`, in a form that also compiles in a project without the types of the DOM. */
type Registration = typeof globalThis extends { ServiceWorkerRegistration: { prototype: infer Type } } ? Type : never

export interface DisableOptions {
  /** The name of the app's Web Push provider, by default `webpush`. */
  provider?: string
  timeout?: number
}
export interface EnableOptions extends DisableOptions {
  /**
   * The URL of our service worker on the page's own origin, by default `/lanyinglog-sw.js`. Or the registration of
   * the application's own worker, which loads ours with `importScripts`.
   */
  serviceWorker?: string | Registration
}

/**
 * Installs the service worker, subscribes to Web Push, and registers this browser. Returns the device's id. The caller
 * has asked for permission.
 */
export async function enable(http: Http, options: EnableOptions) {
  const { provider = "webpush", serviceWorker = "/lanyinglog-sw.js", timeout } = options
  const { public_key } = await http.call("GET", `key?${new URLSearchParams({ provider })}`, undefined, { timeout })
  const worker = typeof serviceWorker === "string" ? await install(serviceWorker, provider) : serviceWorker
  await activated(worker)
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone
  const register = async () => {
    const token = (await subscribe(worker.pushManager, public_key)).toJSON()
    const put = (language?: string) => http.call("PUT", "devices", { provider, token, zone, language }, { timeout })
    // A node refuses a language that it does not know, which must not cost the user all notifications.
    const { device, secret } = await put(navigator.language).catch((error: LanyingError) =>
      error.code === "bad_request" ? put() : Promise.reject(error),
    )
    const renewal = { provider, publicKey: public_key, auth: token.keys?.auth }
    return { device, secret, origins: http.origins(), scope: worker.scope, renewal }
  }
  return exclusively(async () => {
    const before = await exchange(registrationKey(provider))
    let registration = await register()
    // A secret begins with its user. The push service may still hold notifications for the previous one.
    if (before && before.secret.split(".")[0] !== registration.secret.split(".")[0]) {
      await unsubscribe(http, worker, registration.device, timeout)
      registration = await register()
    }
    await exchange(registrationKey(provider), () => registration)
    await exchange(`scope ${worker.scope}`, () => registrationKey(provider))
    return registration.device as string
  })
}

export async function disable(http: Http, { provider, timeout }: DisableOptions): Promise<void> {
  const key = registrationKey(provider ?? "webpush")
  const registration = await exchange(key, (before) => before && { ...before, renewal: undefined })
  if (!registration) return
  const worker = await navigator.serviceWorker.getRegistration(registration.scope)
  await unsubscribe(http, worker, registration.device, timeout)
  await exchange(key, () => undefined)
}

/**
 * Ends the subscription, closes the shown notifications, and removes the device. That order stops notifications even if
 * no node answers or the token has expired.
 */
async function unsubscribe(http: Http, worker: Registration | undefined, device: string, timeout?: number) {
  await (await worker?.pushManager.getSubscription())?.unsubscribe()
  for (const shown of (await worker?.getNotifications()) ?? []) if (shown.data?.lanyinglog) shown.close()
  await http.call("DELETE", `devices?${new URLSearchParams({ device })}`, undefined, { timeout })
}

async function install(url: string, provider: string): Promise<ServiceWorkerRegistration> {
  // A scope that has no pages. The default one would replace the application's own worker.
  // A scope has one subscription, and so one VAPID key.
  const scope = new URL(`lanyinglog-push/${provider === "webpush" ? "" : provider + "/"}`, new URL(url, location.href))
    .href
  return navigator.serviceWorker.register(url, { scope }).catch((error) => {
    const advice = "copy it from a node to this page's origin, or name it in the option serviceWorker"
    throw new LanyingError("bad_request", `the service worker ${url} can't be installed: ${advice} (${error.message})`)
  })
}

async function activated(registration: ServiceWorkerRegistration): Promise<void> {
  while (!registration.active) {
    const worker = registration.installing ?? registration.waiting
    if (!worker) throw new LanyingError("bad_request", "the service worker failed to install")
    await new Promise((resolve) => worker.addEventListener("statechange", resolve, { once: true }))
  }
}

async function subscribe(manager: PushManager, publicKey: string): Promise<PushSubscription> {
  const key = Uint8Array.from(atob(publicKey.replaceAll("-", "+").replaceAll("_", "/")), (character) =>
    character.charCodeAt(0),
  )
  const known = await manager.getSubscription()
  if (known && `${new Uint8Array(known.options.applicationServerKey ?? new ArrayBuffer(0))}` === `${key}`) return known
  await known?.unsubscribe() // it was made for another VAPID key, and its push service would reject ours
  return manager.subscribe({ userVisibleOnly: true, applicationServerKey: key }).catch((error) => {
    throw new LanyingError("unavailable", `the browser's push service gave no subscription: ${error.message}`)
  })
}
