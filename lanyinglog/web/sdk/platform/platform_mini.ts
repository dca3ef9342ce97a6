/**
 * Implements `platform.ts`, which describes the exports, for React Native and mini programs.
 *
 * It names a global only after `typeof`, because even `globalThis` may be missing. Its state belongs to the app, and
 * not to one client.
 */
import { LanyingError } from "../errors.js"
import type { Canceller, HttpRequest, HttpResponse, Method, MiniProgram, PlaceStorage } from "./types.js"
import type { SocketListener, SocketTask, TlsOptions, Transport } from "./types.js"
import { digest } from "./sha256.js"
import { toBytes } from "./utf8.js"

export { IS_MINI } from "./flag_mini.js"
export { toBytes, toLenientText, toText } from "./utf8.js"

declare global {
  function setTimeout(work: (...none: any[]) => void, ms?: number): number
  function setInterval(work: () => void, ms: number): number
  function clearTimeout(timer?: number): void
  function clearInterval(timer?: number): void
  const console: { warn(...parts: unknown[]): void; error(...parts: unknown[]): void }
}
declare const WebSocket: any, fetch: any, AbortController: any, crypto: any, window: any

/**
 * The timeouts that we ask of the platform, whose own an app may have shortened. The client's timeouts end no later.
 */
const TIMEOUT_MS = { connect: 24_000, request: 60_000 }
/**
 * How long after `close` a socket counts as free at the latest. On a dead network, the platform may never report its
 * end.
 */
const CLOSE_MS = 3000
const TICK_MS = 1000
/**
 * The longest step of the clock that counts as active time. A longer one, despite the ticks, means that the app was
 * suspended or the time was set.
 */
const STEP_S_MAX = 2

// Hermes lacks this symbol. What Babel, TypeScript and esbuild make of `for await` looks it up on each use.
;(Symbol as any).asyncIterator ??= Symbol.for("Symbol.asyncIterator")

let program: MiniProgram | undefined
export const isMiniProgram = (): boolean => !!program

const PROGRAM_CALLS = ["connectSocket", "request", "getStorageSync", "setStorageSync"] as const
let isPage = false

export function setUp(given = program): void {
  // In a page, uni-app's release build removes each call of `uni` that the app's own code does not spell out.
  const isShaken = !!given && PROGRAM_CALLS.some((name) => typeof given![name] !== "function")
  if (isShaken && typeof window === "object" && window?.document) {
    if (!isPage) {
      window.addEventListener("online", resume)
      window.document.addEventListener("visibilitychange", () => window.document.hidden || resume())
    }
    isPage = true
    given = undefined
  }
  const needed: Record<string, string> = {
    BigInt: typeof BigInt,
    "DataView.getBigUint64": typeof DataView.prototype.getBigUint64,
    "Promise.finally": typeof Promise.prototype.finally,
    "Object.fromEntries": typeof Object.fromEntries,
    "Array.flat": typeof [].flat,
    "Array.flatMap": typeof [].flatMap,
    setTimeout: typeof setTimeout,
    setInterval: typeof setInterval,
    ...(!given && { WebSocket: typeof WebSocket, fetch: typeof fetch }),
  }
  if (given) for (const name of PROGRAM_CALLS) needed[name] = typeof given[name]
  const missing = Object.keys(needed).filter((name) => needed[name] !== "function")
  const advice = missing.includes("WebSocket") ? ": in a mini program, pass { platform: wx } or { platform: uni }" : ""
  if (missing.length) throw new LanyingError("unsupported", `this platform has no ${missing.join(", no ")}${advice}`)
  if (given === program) return
  program = given
  program?.onAppShow?.(resume)
  program?.onNetworkStatusChange?.(({ isConnected }) => isConnected && resume())
}
export function requireWebSocket(): void {}
export const hasTcp = (): boolean => false
export const hostAndProcess = (): { host?: string; process?: number } => ({})
export const defaultServer = (): string | undefined => undefined
export const openTcp = (_listener: SocketListener, address: string, _tls?: TlsOptions): Promise<Transport> =>
  Promise.reject(new LanyingError("unsupported", `an app can't reach ${address} over TCP`))

let openedAt = 0

/**
 * Opens a socket, but never two in one millisecond: in an app, uni-app names a socket by `Date.now()`. The limit of the
 * wait is for a clock that a test has stopped.
 */
function connectSocket(options: Parameters<MiniProgram["connectSocket"]>[0]): SocketTask {
  for (let turns = 0; Date.now() === openedAt && turns < 1e6; turns++);
  const task = program!.connectSocket(options)
  openedAt = Date.now()
  return task
}

export function openWebSocket(listener: SocketListener, url: string, protocol: string): Transport {
  let [isClosed, hasEnded] = [false, false]
  let free!: () => void
  const freed = new Promise<void>((resolve) => (free = resolve))
  const end = (why?: string) => {
    hasEnded = true
    listener.lose(why)
    free()
  }
  const fail = ({ errMsg }: { errMsg?: string }) => {
    // No retry fixes an unregistered domain, and a subscription would wait in silence.
    if (errMsg?.includes("domain")) console.warn("lanyinglog:", `${url}: ${errMsg}`)
    end(errMsg)
  }
  // Without a callback, uni-app would return a promise.
  const task = program
    ? connectSocket({ url, protocols: [protocol], timeout: TIMEOUT_MS.connect, fail })
    : taskOf(new WebSocket(url, protocol))
  let lingerMs = TIMEOUT_MS.connect
  const close = () => {
    isClosed = true
    task.close({ code: 1000, fail() {} })
    if (hasEnded) return
    const timer = setTimeout(free, lingerMs)
    freed.then(() => clearTimeout(timer))
  }
  task.onOpen(() => {
    lingerMs = CLOSE_MS
    // A platform may ignore `close` while it connects.
    if (isClosed) close()
    else listener.greet()
  })
  task.onMessage(({ data }) => listener.receive(new Uint8Array(data as ArrayBuffer)))
  task.onError(fail)
  task.onClose(({ reason }) => end(reason))
  // A copy, because the buffer of a view may hold other bytes too.
  const send = (data: Uint8Array) =>
    task.send({ data: data.slice().buffer, fail: ({ errMsg }) => inMicrotask(() => listener.lose(errMsg)) })
  return { send, close, freed }
}

function taskOf(socket: any): SocketTask {
  socket.binaryType = "arraybuffer"
  return {
    send: ({ data }) => socket.send(data),
    close: () => socket.close(),
    onOpen: (listener) => (socket.onopen = listener),
    onMessage: (listener) => (socket.onmessage = listener),
    onError: (listener) => (socket.onerror = (event: any) => listener({ errMsg: event.message })),
    onClose: (listener) => (socket.onclose = listener),
  }
}

export function newCanceller(): Canceller {
  const listeners = new Set<() => void>()
  const signal = {
    aborted: false,
    addEventListener: (_: string, listener: () => void) => listeners.add(listener),
    removeEventListener: (_: string, listener: () => void) => listeners.delete(listener),
  }
  const abort = () => {
    signal.aborted = true
    for (const listener of listeners) listener()
    listeners.clear()
  }
  return { signal, abort }
}

/** Sends an HTTP request, and resolves when the whole response is there. */
export function sendHttp(url: string, { method, headers, body, signal }: HttpRequest): Promise<HttpResponse> {
  const header = { ...headers, "content-type": "application/json" } // Android sends no body without a type
  return new Promise((resolve, reject) => {
    if (signal.aborted) return reject("cancelled")
    const respond = (status: number, text: string) => resolve({ url, status, json: async () => JSON.parse(text) })
    let task: { abort(): void; signal?: unknown } | undefined
    if (program)
      task = program.request({
        url,
        method: method as Method,
        header,
        data: body,
        dataType: "text",
        timeout: TIMEOUT_MS.request,
        success: ({ statusCode, data }) => respond(statusCode, data as string),
        fail: ({ errMsg }) => reject(errMsg),
      })
    else {
      if (typeof AbortController === "function") task = new AbortController()
      fetch(url, { method, headers: header, body, signal: task?.signal })
        .then(async (response: any) => respond(response.status, await response.text()))
        .catch(reject)
    }
    signal.addEventListener("abort", () => {
      reject("timed out")
      task?.abort()
    })
  })
}
export const NO_ANSWER: string = "does not answer"

export const importAgain = (error: Error): Promise<any> => Promise.reject(error)

export async function askToNotify(): Promise<never> {
  throw new LanyingError("unsupported", "an app has no Web Push: use push.register and push.unregister")
}

const resumeListeners = new Set<() => void>()
let ticker: number | undefined

/**
 * Calls `listener` when the app resumes, and returns what undoes this. Each open client listens, so the clock ticks for
 * as long as there is one.
 */
export function onResume(listener: (isNetworkNew?: boolean) => void): () => void {
  if (!resumeListeners.size) ticker = setInterval(now, TICK_MS)
  resumeListeners.add(listener)
  return () => resumeListeners.delete(listener) && !resumeListeners.size && clearInterval(ticker)
}
export function onOnline(_listener: () => void): () => void {
  return () => {}
}
export const isOffline = (): boolean => false
export const resume = (): void => [...resumeListeners].forEach((listener) => listener())

let [readAt, activeS, realS] = [Date.now(), 1, 1]

/**
 * Returns the seconds for which the app has been active. If the background counted, a publish in flight would fail on
 * return, and its user would send the message again.
 */
export function now(): number {
  const time = Date.now()
  const stepS = Math.max(0, time - readAt) / 1000
  readAt = time
  realS += stepS
  return (activeS += Math.min(stepS, STEP_S_MAX))
}
export function realNow(): number {
  now()
  return realS
}
export const inMicrotask = (work: () => void): void => void Promise.resolve().then(work)
export const afterIo = inMicrotask

/**
 * The ranges of printable characters and of those of words, which the build lists because WeChat on Android has no
 * Unicode properties. They are written as the steps between their ends. Each step is divided by 26, and written as the
 * quotient, unless that is 0, and a letter for the remainder.
 */
declare const RANGES: { printable: string; word: string }
function patternOf(steps: string, repeats: string): RegExp {
  let code = 0
  let count = 0
  const ends = steps.replace(/(\d*)([a-z])/g, (_, quotient: string, letter: string) => {
    code += 26 * Number(quotient) + letter.charCodeAt(0) - 97
    return `${count++ % 2 ? "-" : ""}\\u{${code.toString(16)}}`
  })
  return new RegExp(`^[${ends}]${repeats}$`, "u")
}
export const PRINTABLE = patternOf(RANGES.printable, "+")
export const WORD = patternOf(RANGES.word, "{1,64}")

let seed: string | undefined
let blocks = 0
const hasCrypto = () => typeof crypto === "object" && !!crypto?.getRandomValues

export const needsSeed = (): boolean => !seed && !hasCrypto()
export function setSeed(given: string): void {
  seed ??= given
}
/**
 * Returns random bytes from the platform, or else from a node's seed. It never uses `Math.random`: two phones with
 * equal producer ids would lose messages silently.
 */
export function randomBytes(count: number): Uint8Array {
  const bytes = new Uint8Array(count)
  if (hasCrypto()) return crypto.getRandomValues(bytes)
  if (!seed) throw new Error("random bytes are needed before a node has sent a seed")
  for (let at = 0; at < count; at += 32) bytes.set(digest(toBytes(`${++blocks} ${seed}`)).subarray(0, count - at), at)
  return bytes
}
export const sha256 = async (data: Uint8Array): Promise<Uint8Array> => digest(data)

const programStorage: PlaceStorage = {
  getItem: (key) => program!.getStorageSync(key),
  setItem: (key, value) => program!.setStorageSync(key, value),
}
export const defaultStorage = (): PlaceStorage | undefined => (isPage ? window.localStorage : program && programStorage)
