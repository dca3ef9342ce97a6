/**
 * All that the client needs beyond ECMAScript 2019, `BigInt`, timers and `console`, for browsers and Node.js.
 *
 * The build for apps takes `NAME_mini.ts` in place of `NAME.ts`. It is checked without the types of the DOM and of
 * Node.js (tsconfig.mini.json), so shared code can reach those only through this module.
 */
import { LanyingError } from "../errors.js"
import type { Canceller, HttpRequest, HttpResponse, MiniProgram, PlaceStorage } from "./types.js"
import type { SocketListener, TlsOptions, Transport } from "./types.js"
import { digest } from "./sha256.js"

/** Whether this is the build for apps. The other builds drop the code that depends on it. */
export const IS_MINI: boolean = false
export const isMiniProgram = (): boolean => false

/**
 * Checks that the platform has what the client needs, and throws `unsupported` if not. In apps, it also adopts the mini
 * program's API.
 */
export function setUp(_program?: MiniProgram): void {
  if (!hasTcp()) requireWebSocket() // in Node.js, TCP and the calls over HTTP work without it
  if (!globalThis.fetch) throw lacking("fetch")
}
const lacking = (what: string) => new LanyingError("unsupported", `this platform has no ${what}`)
export function requireWebSocket(): void {
  if (!globalThis.WebSocket)
    throw lacking(`WebSocket${hasTcp() ? ": run Node.js with --experimental-websocket, or connect to host:port" : ""}`)
}

export const hasTcp = (): boolean => !globalThis.document && !!globalThis.process
/** Where a worker runs, as far as the platform tells. */
export function hostAndProcess(): { host?: string; process?: number } {
  const { process } = globalThis
  try {
    return { host: (process as any).getBuiltinModule?.("os").hostname(), process: process.pid }
  } catch {
    return {}
  }
}
export function defaultServer(): string | undefined {
  const own = globalThis.location?.origin
  return own?.startsWith("http") ? own : "127.0.0.1:7420"
}

export function openWebSocket(listener: SocketListener, url: string, protocol: string): Transport {
  const socket = new WebSocket(url, protocol)
  socket.binaryType = "arraybuffer"
  socket.onopen = () => listener.greet()
  socket.onmessage = (event) => listener.receive(new Uint8Array(event.data))
  // There is no close event if the page's own policy forbids the address.
  socket.onerror = socket.onclose = (event: any) => listener.lose(event.reason)
  return socket
}

export async function openTcp(listener: SocketListener, address: string, tls?: TlsOptions): Promise<Transport> {
  const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(address)!
  const options = { host, port: Number(port), noDelay: true }
  const socket = tls
    ? (await import("node:tls")).connect({ ...options, ...(tls as object), minVersion: "TLSv1.3" })
    : (await import("node:net")).connect(options)
  socket.on(tls ? "secureConnect" : "connect", () => listener.greet())
  socket.on("data", (data: Uint8Array) => listener.receive(new Uint8Array(data))) // a Buffer's slices share memory
  socket.on("error", (error: Error) => listener.lose(error.message))
  socket.on("close", () => listener.lose())
  return {
    send: (data) => socket.write(data),
    close: () => socket.destroy(),
    get bufferedAmount() {
      return socket.writableLength
    },
  }
}

export const newCanceller = (): Canceller => new AbortController()
/**
 * Sends an HTTP request. An event stream bypasses the cache, with which Firefox would hold a request until another
 * tab's stream of the same URL has ended.
 */
export function sendHttp(url: string, request: HttpRequest): Promise<HttpResponse> {
  const isStream = request.headers.accept?.startsWith("text/event-stream")
  return fetch(url, (isStream ? { ...request, cache: "no-store" } : request) as RequestInit)
}
/** The words for a request that has got no response. A browser does not say whether it was the network or CORS. */
export const NO_ANSWER: string = "does not answer, or lacks this page in web_origins"

/**
 * Repeats the import that has failed with `error`. Older versions of Chromium remember a failure until the page is
 * reloaded, but not under another fragment. Bundlers rename the file, so only the error knows its URL.
 */
export async function importAgain(error: Error): Promise<any> {
  const url = /module: (http\S+)$/.exec(error.message)?.[1]
  if (!url) throw error
  return import(`${url}#${now()}`).catch(() => Promise.reject(error))
}

/** Asks the user to allow Web Push, or throws. */
export async function askToNotify(): Promise<void> {
  if (!globalThis.PushManager) throw new LanyingError("unsupported", "no Web Push in this browser, or no HTTPS")
  if ((await Notification.requestPermission()) !== "granted")
    throw new LanyingError("forbidden", "the user has not allowed notifications")
}

/** Calls `listener` when the network may be back, or a connection may have died unnoticed. Returns what undoes this. */
export function onResume(listener: (isNetworkNew?: boolean) => void): () => void {
  const events = ["online", "visibilitychange"]
  const tell = (event: Event) => {
    const isNetworkNew = event.type === "online"
    if (isNetworkNew || !globalThis.document?.hidden) listener(isNetworkNew)
  }
  for (const event of events) globalThis.addEventListener?.(event, tell)
  return () => {
    for (const event of events) globalThis.removeEventListener?.(event, tell)
  }
}
/** Calls `listener` when the browser is online again. What it has sent before may never be answered. */
export function onOnline(listener: () => void): () => void {
  globalThis.addEventListener?.("online", listener)
  return () => globalThis.removeEventListener?.("online", listener)
}
/** Whether the browser says that it has no network. A node on the same machine answers all the same. */
export const isOffline = (): boolean => globalThis.navigator?.onLine === false
/** Calls the listeners of `onResume` in apps, and does nothing elsewhere. */
export function resume(): void {}

/** Returns monotonic seconds, for timeouts. In apps this clock stands still in the background. */
export const now = (): number => performance.now() / 1000
/**
 * Returns monotonic seconds that also pass in the background, for what expires at the nodes, whose time does not stand
 * still.
 */
export const realNow = now
export const inMicrotask = (work: () => void): void => queueMicrotask(work)
/** Runs `work` soon: in Node.js after the I/O that is ready, and elsewhere in a microtask. */
export const afterIo = (work: () => void): unknown => (globalThis.setImmediate ?? queueMicrotask)(work)

const encoder = /* @__PURE__ */ new TextEncoder()
const decoder = /* @__PURE__ */ new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })
export const toBytes = (text: string): Uint8Array => encoder.encode(text)
/** Decodes `data` as UTF-8, and throws if it is not. */
export const toText = (data: Uint8Array): string => decoder.decode(data)
/** Decodes `data` as UTF-8. It replaces what is not, and drops a byte order mark. */
export const toLenientText = (data: Uint8Array): string => new TextDecoder().decode(data)
export const PRINTABLE = /^( |[^\p{C}\p{Z}])+$/u
export const WORD = /^[\p{L}\p{N}_]{1,64}$/u

/** Whether `randomBytes` would throw, because it needs the seed of a node's welcome. */
export const needsSeed = (): boolean => false
export function setSeed(_seed: string): void {}
export const randomBytes = (count: number): Uint8Array => crypto.getRandomValues(new Uint8Array(count))
/** Up to this size, our own `digest` costs less than handing the work to a thread, as `crypto.subtle` does. */
const DIGEST_BYTES_MAX = 1024
/** Returns the SHA-256 of `data`. A page from plain HTTP has no `crypto.subtle`. */
export async function sha256(data: Uint8Array): Promise<Uint8Array> {
  if (data.length <= DIGEST_BYTES_MAX || !crypto.subtle) return digest(data)
  return new Uint8Array(await crypto.subtle.digest("SHA-256", data as BufferSource))
}

export const defaultStorage = (): PlaceStorage | undefined => globalThis.sessionStorage
