/** Request and reply, with the headers and rules of `client/request_reply.py`. */
import type { Draft, Headers, Message, MessageOptions, Payload } from "./batch.js"
import { checkHeaders, draftOf } from "./batch.js"
import { lastOf, toBytes } from "./codec.js"
import { now } from "./network/connection.js"
import { nextTurn } from "./network/backoff.js"
import { HAS_BEGUN, awaitSeed } from "./network/discovery.js"
import { CLOSED, LanyingError, badRequest, checkOptions, notSent, unavailable } from "./errors.js"
import type { Logs } from "./logs.js"
import { IS_MINI, randomBytes } from "./platform/platform.js"
import { digest } from "./platform/sha256.js"
import { whileWanted } from "./network/pool.js"
import type { Ack } from "./producer/publisher.js"
import { Subscription } from "./consumer/subscription.js"

const RESPONSE_TOPIC = "response-topic"
const CORRELATION_DATA = "correlation-data"
const REPLY_TOPICS_MAX = 16

export interface RequestOptions extends MessageOptions {
  /** The topic on which the reply comes. The responder must allow one that is not below `_reply`. */
  replyTopic?: string
  /** Seconds for the whole exchange. */
  timeout?: number
}
export interface ReplyOptions {
  headers?: Headers | null
  /** A filter of further topics to reply on, beside those below `_reply`. `>` matches no reserved topic. */
  allow?: string
}

/** Builds the reply to `request`. The requester chooses its topic, and it is published with the responder's rights. */
export function replyDraft(request: Pick<Message, "headers">, payload: Payload, options: ReplyOptions = {}): Draft {
  const { headers, allow = "_reply.>" } = checkOptions(options, "headers allow")
  const { [RESPONSE_TOPIC]: topic, [CORRELATION_DATA]: correlation } = request.headers
  if (!topic) throw badRequest(`the message is no request: it has no header ${RESPONSE_TOPIC}`)
  const [tokens, wanted] = [topic.split("."), allow.split(".")]
  const matches =
    (topic[0] !== "$" || allow[0] === "$") &&
    (lastOf(wanted) === ">" ? tokens.length >= wanted.length : tokens.length === wanted.length) &&
    wanted.every((token, at) => token === "*" || token === ">" || token === tokens[at])
  if (!matches && !topic.startsWith("_reply."))
    throw badRequest(`the request wants its reply on ${topic}, which does not match allow: ${allow}`)
  return draftOf(topic, payload, {
    headers: correlation === undefined ? headers : { ...checkHeaders(headers), [CORRELATION_DATA]: correlation },
  })
}

const toHex = (bytes: Uint8Array) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("")

/** Returns a new reply topic, and the secret that lets this client read it. See `format/reply_topics.py`. */
function newReplyFilters(): string[] {
  const secret = `_reply.secret=${toHex(randomBytes(16))}`
  return [`_reply.hash=${toHex(digest(toBytes(secret)).subarray(0, 16))}`, secret]
}

type Awaited = Map<string, (result: Message | LanyingError) => void>

/** Sends a client's requests. The subscription of a reply topic stays open after its first request. */
export class Requester {
  private _own: string[] | undefined
  private readonly _topics = new Map<string, [opened: Promise<void>, awaited: Awaited]>()

  constructor(
    private readonly _logs: Logs,
    private readonly _publish: (drafts: Draft[], options: { timeout: number }) => Promise<Ack[]>,
  ) {}

  async request(topic: string, payload: Payload, options: RequestOptions, timeout: number): Promise<Message> {
    if (this._logs.main._isClosed) throw await nextTurn().then(() => notSent(CLOSED))
    const deadline = now() + timeout
    if (IS_MINI) await awaitSeed(this._logs.main, timeout)
    const { key, headers } = options
    const filters = options.replyTopic === undefined ? (this._own ??= newReplyFilters()) : [options.replyTopic]
    const [replyTopic] = filters
    const isInTime = () => now() < deadline
    const id = Array.from(randomBytes(16), (byte) => (byte & 31).toString(32)).join("") // also valid base64
    const asking = { ...checkHeaders(headers), [RESPONSE_TOPIC]: replyTopic, [CORRELATION_DATA]: id }
    const draft = draftOf(topic, payload, { key, headers: asking })
    const failing = this._logs._failFast([draft])
    if (failing) return failing
    const [opened, awaited] = this._topics.get(replyTopic) ?? this._listen(filters)
    await whileWanted(opened, isInTime).catch((error) => {
      throw error.code === "unavailable" ? notSent(this._logs.main.unavailable(timeout).message) : error
    })
    const reply = new Promise<Message | LanyingError>((resolve) => awaited.set(id, resolve))
    try {
      const step = { timeout: deadline - now(), [HAS_BEGUN]: true }
      const [{ seq }] = await this._publish([draft], step)
      const result = await whileWanted(reply, isInTime).catch(
        () => new LanyingError("timeout", `no reply within ${timeout} s to message ${seq} of ${topic}`, "unknown"),
      )
      if (result instanceof LanyingError) throw result
      return result
    } finally {
      awaited.delete(id)
    }
  }

  private _listen(filters: string[]): [Promise<void>, Awaited] {
    const [topic] = filters
    if (/[*>]/.test(topic) || this._topics.size >= REPLY_TOPICS_MAX)
      throw badRequest(`a client has up to ${REPLY_TOPICS_MAX} reply topics, without wildcards`)
    // It has no timeout, because each request has its own.
    const replies = new Subscription(this._logs, filters, { start: "new", skipExpired: true }, Infinity)
    const listening: [Promise<void>, Awaited] = [replies.ready(), new Map()]
    this._topics.set(topic, listening)
    void this._receive(topic, replies, ...listening)
    return listening
  }

  private async _receive(topic: string, replies: Subscription, opened: Promise<void>, awaited: Awaited): Promise<void> {
    let failure = unavailable(CLOSED)
    try {
      await opened
      for await (const reply of replies) awaited.get(reply.headers[CORRELATION_DATA])?.(reply)
    } catch (error) {
      failure = new LanyingError((error as LanyingError).code, (error as Error).message, "unknown")
    }
    replies.close()
    this._topics.delete(topic) // the next request subscribes again
    for (const end of awaited.values()) end(failure)
  }
}
