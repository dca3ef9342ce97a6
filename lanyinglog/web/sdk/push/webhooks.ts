/** `client.webhooks`: manages webhooks through the HTTP gateway (docs/webhooks.md). Changes need an administrator. */
import { checkOptions } from "../errors.js"
import type { Push } from "./push.js"
import type { RequestOptions } from "./http.js"

/** The settings of a webhook that can be changed. For each number, 0 restores the default. */
export interface WebhookSettings {
  /** The most requests under way, for all pushers together. */
  concurrency?: number
  /** The most requests a second, for all pushers together. */
  rate?: number
  /** The seconds that the receiver may take to answer. */
  requestTimeout?: number
  /** Replaces the webhook's own headers, which are never shown again. */
  headers?: Record<string, string>
}
export interface WebhookOptions extends WebhookSettings {
  /** The first message to send: `new` (the default), `first` or a seq. */
  start?: "new" | "first" | number
  /** Whether retention keeps the messages that are not delivered yet. */
  hold?: boolean
  /** The seconds between attempts. After the last attempt, a message becomes a dead letter. */
  backoff?: number[]
}
/** A webhook's settings and state. docs/webhooks.md describes the fields. */
export interface WebhookInfo {
  name: string
  url: string
  filters: string[]
  created: number
  why: string
  words: string
  pushers: number
  behind: number
  retrying: number
  letters: number
  missed: number
  delivered: number
  counts: Record<string, number>
  success_rate: number | null
  delay_p50_s: number | null
  delay_p99_s: number | null
  answers: { time: number; answer: string }[]
  concurrency: number | null
  rate: number | null
  request_timeout_s: number
  /** How many headers of its own it has. */
  headers: number
}
/** One request for a message. `retried` means that it used none of the message's attempts. */
export interface WebhookAttempt {
  seq: number
  log: string
  time: number
  seconds: number
  outcome: "sent" | "failed" | "retried"
  answer: string
  pusher: string
}

/** Returns the settings as the route names them. The call also has the options `others`. */
function asSent(settings: WebhookSettings = {}, others: string): object {
  const { requestTimeout, ...more } = checkOptions(settings, `concurrency rate requestTimeout headers ${others}`)
  return { ...more, request_timeout: requestTimeout }
}

export class Webhooks {
  /** @internal */
  constructor(private readonly _push: Push) {}

  private _request(method: string, name: string, action = "", body?: object, options?: RequestOptions): Promise<any> {
    return this._push.callHttp(method, `webhooks/${encodeURIComponent(name)}${action}`, body, options)
  }

  /** Sends the messages that match `filter` to `url`. Resolves to the secret, which is never shown again. */
  async add(name: string, url: string, filter: string | string[], options?: WebhookOptions): Promise<string> {
    return (
      await this._push.callHttp("POST", "webhooks", { name, url, filter, ...asSent(options, "start hold backoff") })
    ).secret
  }
  async list(): Promise<WebhookInfo[]> {
    return (await this._push.callHttp("GET", "webhooks")).webhooks
  }
  info(name: string): Promise<WebhookInfo> {
    return this._request("GET", name)
  }
  /** Has a pusher send one signed request at once, and resolves to the receiver's answer. */
  async test(name: string): Promise<{ ok: boolean; answer: string; seconds: number; pusher: string }> {
    // A slow receiver must not look like a silent node, or the test would be sent again.
    const timeout = ((await this.info(name)).request_timeout_s ?? 15) + 10
    return this._request("POST", name, "/test", undefined, { timeout, attemptS: timeout })
  }
  async setUrl(name: string, url: string): Promise<void> {
    await this._request("PUT", name, "", { url })
  }
  /** Changes the given settings, and leaves the others. */
  async set(name: string, changes: WebhookSettings & { url?: string }): Promise<void> {
    await this._request("PUT", name, "", asSent(changes, "url"))
  }
  /** Tries the waiting messages now. Resolves to the number that waited for a retry. */
  async retry(name: string): Promise<number> {
    return (await this._request("POST", name, "/retry")).retried
  }
  /** The recent attempts, newest first: of all messages, or of those with this `seq` or in this `log`. */
  async attempts(name: string, options: { seq?: number; log?: string } = {}): Promise<WebhookAttempt[]> {
    const { seq, log } = checkOptions(options, "seq log")
    const query = Object.entries({ seq, log }).filter(([, value]) => value !== undefined) as string[][]
    const pairs = query.map((pair) => pair.map(encodeURIComponent).join("="))
    return (await this._request("GET", name, `/attempts?${pairs.join("&")}`)).attempts
  }
  async pause(name: string): Promise<void> {
    await this._request("POST", name, "/pause")
  }
  async resume(name: string): Promise<void> {
    await this._request("POST", name, "/resume")
  }
  /**
   * Replaces the webhook's secret, and resolves to the new one. For `overlap` seconds, requests are signed with the old
   * one too.
   */
  async rotate(name: string, options: { overlap?: number | undefined } = {}): Promise<string> {
    const { overlap = 86_400 } = checkOptions(options, "overlap")
    return (await this._request("POST", name, `/rotate?overlap=${overlap}`)).secret
  }
  async remove(name: string): Promise<void> {
    await this._request("DELETE", name)
  }
}
