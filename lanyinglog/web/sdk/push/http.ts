/** Requests to the routes under `/v1/push/`, at whichever node answers. Every such request is safe to repeat. */
import { LanyingError, type Outcome } from "../errors.js"
import { isRecord, toJson } from "../json.js"
import { newFailure } from "../network/failure.js"
import { NO_ANSWER, newCanceller, now, onOnline, sendHttp } from "../platform/platform.js"
import type { Canceller, HttpResponse, Signal } from "../platform/types.js"
import { type PushContext, withPauses } from "./context.js"
import { follow } from "../platform/signals.js"

export interface RequestOptions {
  timeout?: number
  headers?: Record<string, string>
  accept?: string
  signal?: Signal
  /** Seconds after which one attempt counts as failed. */
  attemptS?: number
  /** Seconds for which the request asks the node to wait. */
  waitS?: number
  /** A device's secret, in place of the token. */
  secret?: string
}

/** How long one node may take to begin its response. It gives up on a leader after 10 s. */
const ATTEMPT_S = 12
/** How long one attempt to list an inbox may take. A full one takes a while on a slow link. */
export const LIST_S_MAX = 60
/**
 * Matches the paths of a user's own requests. A node answers those at once, so they leave a silent one as soon as the
 * link allows.
 */
const QUICK = /^(devices(\?|$)|inbox|key|preferences|receipts|visits)/
const BACKOFF_S = { first: 0.1, max: 30 }
/**
 * The attempt whose failure is logged if a request has no timeout, such as that of an inbox. Such a request never
 * fails.
 */
const WARNED_ATTEMPT = 3
const RETRIED = [408, 429, 502, 503, 504]

async function errorOf(response: HttpResponse): Promise<LanyingError> {
  const problem = await response.json().catch(() => null) // a proxy answers in HTML
  return problem?.error
    ? new LanyingError(problem.error, problem.detail, problem.outcome, problem.hint)
    : new LanyingError("unavailable", `${response.url} answered ${response.status}`, "unknown")
}

/** Copies `value`, with an object for each Map, and an array for each Set or iterator, as a list of users may be. */
function withCollections(value: any): unknown {
  if (value instanceof Map) return withCollections(Object.fromEntries(value))
  if (Array.isArray(value) || value instanceof Set || (value?.next && value[Symbol.iterator]))
    return Array.from(value, withCollections)
  if (!isRecord(value) || typeof value.toJSON === "function") return value
  return Object.fromEntries(Object.entries(value).map(([key, entry]) => [key, withCollections(entry)]))
}

/**
 * Returns the next affinity that nginx sends to the following node. A random one could meet a silent node again and
 * again. nginx takes bits 16 to 30 of the CRC-32 modulo its number of nodes, and each number up to 7 divides 420.
 */
function nextAffinity(affinity: number): number {
  const slot = () => {
    let crc = -1
    for (const digit of `${affinity}`) {
      crc ^= digit.charCodeAt(0)
      for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0xedb88320 : 0)
    }
    return ((~crc >>> 16) & 0x7fff) % 420
  }
  for (const wanted = (slot() + 1) % 420; slot() !== wanted;) affinity++
  return affinity
}

/** Has the whole client avoid a request's node. `silentS` is how long it was silent, if that was its failure. */
export type Leave = (why: string, silentS: number) => void

export class Http {
  /**
   * A number by whose hash a proxy keeps the client at one node, until that fails. It goes into `Accept`, which CORS
   * allows.
   */
  private _affinity = Math.floor(Math.random() * 1e9)
  /** The token of the latest request that had one. */
  lastToken = ""
  readonly context: Required<PushContext>

  constructor(context: PushContext) {
    this.context = withPauses(context)
  }

  /** Pauses for a time that doubles with `attempt`. */
  backOff(attempt: number, signal: Signal, maxS = Infinity): Promise<void> {
    return this.context.pause(Math.min(BACKOFF_S.first * 2 ** attempt, BACKOFF_S.max, maxS), signal)
  }

  /** The nodes' HTTP addresses, in the order in which to try them. */
  origins(): string[] {
    const all = this.context.servers.addresses.flatMap((address) =>
      /^wss?:/.test(address) ? address.replace("ws", "http") : [],
    )
    if (!all.length) throw new LanyingError("bad_request", "client.push uses HTTP: connect to ws://host:port")
    return all
  }

  private _leave(origin: string, affinity: number, why: string, silentS: number): void {
    if (affinity === this._affinity) this._affinity = nextAffinity(affinity)
    const kind = silentS ? "silent" : "unreachable"
    this.context.servers.noteFailure(origin.replace("http", "ws"), why, false, kind)
    if (silentS) this.context.servers.link.suspectAll(silentS)
  }

  /** Sends `body` as JSON to `/v1/push/` + `path`, and returns the JSON of the response. It logs its warnings. */
  async call<Result = any>(
    method: string,
    path: string,
    body?: unknown,
    options: RequestOptions = {},
  ): Promise<Result> {
    const result: any = await this.request(method, path, body, options, (response) => response.json())
    for (const warning of result?.warnings ?? []) console.warn("lanyinglog:", warning)
    return result
  }

  /**
   * Sends a request as `call` does, and returns what `read` makes of a successful response. Retries until the timeout.
   */
  async request<Result>(
    method: string,
    path: string,
    body: unknown,
    {
      timeout = this.context.timeout,
      headers,
      accept = "*/*",
      signal = this.context.signal,
      attemptS = ATTEMPT_S,
      waitS = 0,
      secret,
    }: RequestOptions,
    read: (response: HttpResponse, connection: Canceller, leave: Leave) => Promise<Result>,
  ): Promise<Result> {
    const deadline = now() + timeout
    const leftS = () => deadline - now()
    const text = body === undefined ? body : toJson(withCollections(body))
    let outcome: Outcome = "definite"
    const { servers } = this.context
    const { link, tokens } = servers
    let refusals = 0
    let reason = ""
    let timeouts = 0
    let token: string | undefined // kept for the retries, which must not act for the next user
    for (let attempt = 0; ; await this.backOff(attempt++, signal, leftS())) {
      for (const origin of this.origins()) {
        if (signal.aborted) {
          await this.backOff(0, signal) // or a caller that retries at once would freeze its page
          throw new LanyingError("unavailable", "the client is closed", outcome)
        }
        if (reason && leftS() <= 0)
          throw new LanyingError("unavailable", `no node was available for ${timeout} s: ${reason}`, outcome)
        const connection = newCanceller()
        const unfollow = follow(signal, connection)
        const stopListening = onOnline(() => connection.abort())
        const isLast = leftS() < attemptS
        const timer = setTimeout(() => connection.abort(), 1000 * Math.min(attemptS, leftS()))
        const answerS = link.answerS(timeouts) + link.patience
        let silence: ReturnType<typeof setTimeout> | undefined
        const affinity = this._affinity
        const leave: Leave = (why, silentS) => this._leave(origin, affinity, why, silentS)
        let isSilent = false
        let lacksToken = !secret
        let response: HttpResponse | undefined
        try {
          if (!secret) token ||= await this._token(connection.signal)
          lacksToken = false
          if (token) this.lastToken = token
          const authorization = secret ? `Device ${secret}` : token !== undefined && `Bearer ${token}`
          const sentAt = now()
          if (QUICK.test(path))
            silence = setTimeout(() => ((isSilent = true), connection.abort()), 1000 * (waitS + answerS))
          response = await sendHttp(`${origin}/v1/push/${path}`, {
            method,
            body: text,
            headers: { ...headers, accept: `${accept}; affinity=${affinity}`, ...(authorization && { authorization }) },
            signal: connection.signal,
          })
          clearTimeout(silence)
          if (response.status >= 300) throw await errorOf(response)
          if (token) servers.noteRefusal?.()
          if (silence && !waitS) link.noteAnswer(now() - sentAt)
          return await read(response, connection, leave)
        } catch (error) {
          if (lacksToken) {
            reason = (isLast && connection.signal.aborted && reason) || `got no token (${error})`
            if (timeout === Infinity && attempt === WARNED_ATTEMPT) console.warn("lanyinglog:", reason)
            break // no node is to blame
          }
          const known = error instanceof LanyingError ? error : null
          const isRefused = !secret && (tokens.canRenew || !!token) && response?.status === 401
          // A function may return a new token next time.
          const isRenewable = isRefused && tokens.canRenew
          if (isRefused) refusals++
          if (isRefused && (!isRenewable || refusals > this.origins().length))
            servers.noteRefusal?.(newFailure(origin.replace("http", "ws"), "unauthorized", known!.message))
          if (isRenewable) token = undefined
          // One node's damaged entry, or a proxy that is out of connections, must not end an inbox.
          const isOutlasted = response?.status === 500 && path.startsWith("inbox") && method === "GET"
          if (known && response && !RETRIED.includes(response.status) && !isRenewable && !isOutlasted)
            throw outcome === "unknown" ? new LanyingError(known.code, known.message, outcome, known.hint) : known
          if (known?.outcome !== "definite" && method !== "GET") outcome = "unknown"
          // An attempt that the deadline has cut short would hide why the earlier ones failed.
          if (!(reason && isLast && connection.signal.aborted))
            reason = known?.message ?? `${origin} ${NO_ANSWER} (${error})`
          if (isSilent) timeouts++
          if (!signal.aborted && !isRenewable) leave(reason, isSilent ? answerS : 0)
          if (timeout === Infinity && attempt === WARNED_ATTEMPT) console.warn("lanyinglog:", reason)
        } finally {
          clearTimeout(timer)
          clearTimeout(silence)
          unfollow()
          stopListening()
        }
      }
    }
  }

  private async _token(signal: Signal): Promise<string | undefined> {
    const { tokens } = this.context.servers
    const aborted = new Promise<never>((_, reject) =>
      signal.addEventListener("abort", () => reject("timed out waiting for a token")),
    )
    tokens.drop() // also a call that is under way may be for the previous user
    return Promise.race([tokens.get(), aborted])
  }
}
