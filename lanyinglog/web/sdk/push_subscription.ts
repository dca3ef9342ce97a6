/** Subscribes this browser to Web Push, and registers it as a device of the token's user. */
import { LanyingError } from "./errors.js"
import type { Http } from "./push_http.js"
import { exchange } from "./push_storage.js"

/** `ServiceWorkerRegistration`, in a form that also compiles in a project without the types of the DOM. */
type Registration = typeof globalThis extends { ServiceWorkerRegistration: { prototype: infer Type } } ? Type : never

export interface EnableOptions {
  /**
   * The URL of our service worker on the page's own origin, by default `/lanyinglog-sw.js`. Or the registration of
   * the application's own worker, which loads ours with `importScripts`.
   */
  serviceWorker?: string | Registration
  timeout?: number
}

/** Returns the device's id. The caller has asked for permission. */
export async function enable(http: Http, { serviceWorker = "/lanyinglog-sw.js", timeout }: EnableOptions) {
  const { public_key } = await http.call("GET", "key", undefined, { timeout })
  const worker = typeof serviceWorker === "string" ? await install(serviceWorker) : serviceWorker
  await activated(worker)
  const token = (await subscribe(worker.pushManager, public_key)).toJSON()
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone
  const { device, secret } = await http.call("PUT", "devices", { provider: "webpush", token, zone }, { timeout })
  await exchange("registration", () => ({ device, secret, origins: http.origins(), scope: worker.scope }))
  return device as string
}

/** Ends the subscription first, which stops notifications even if no node answers or the token has expired. */
export async function disable(http: Http, { timeout }: { timeout?: number }): Promise<void> {
  const registration = await exchange("registration")
  if (!registration) return
  const worker = await navigator.serviceWorker.getRegistration(registration.scope)
  await (await worker?.pushManager.getSubscription())?.unsubscribe()
  await http.call("DELETE", `devices?${new URLSearchParams({ device: registration.device })}`, undefined, { timeout })
  await exchange("registration", () => undefined)
}

async function install(url: string): Promise<ServiceWorkerRegistration> {
  // A scope that has no pages. The default one would replace the application's own worker.
  const scope = new URL("lanyinglog-push/", new URL(url, location.href)).href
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
  const key = Uint8Array.from(atob(publicKey.replaceAll("-", "+").replaceAll("_", "/")), (one) => one.charCodeAt(0))
  const known = await manager.getSubscription()
  if (known && `${new Uint8Array(known.options.applicationServerKey ?? new ArrayBuffer(0))}` === `${key}`) return known
  await known?.unsubscribe() // it was made for another VAPID key, and its push service would reject ours
  return manager.subscribe({ userVisibleOnly: true, applicationServerKey: key }).catch((error) => {
    throw new LanyingError("unavailable", `the browser's push service gave no subscription: ${error.message}`)
  })
}
