/**
 * The lanyinglog client for browsers, Node.js and apps. Its names and guarantees are those of the Python client
 * (docs/javascript-client.md). All times are in seconds.
 */
import { type Batch, type Transaction, collect } from "./atomic_write.js"
import { pause, sleep } from "./network/backoff.js"
import {
  type Draft,
  type Headers,
  Message,
  type MessageOptions,
  type Payload,
  checkFilter,
  draftOf,
  encodeBatch,
  encodeRuns,
  topicToken,
} from "./batch.js"
import { type Fields, FrameReader, type Value, encodeFrame, unpack, lastOf } from "./codec.js"
import { type Audiences, type Broadcast, type BroadcastOptions, type Broadcasts } from "./push/broadcasts.js"
import { audiences, broadcasts } from "./push/broadcasts.js"
import {
  IS_MINI,
  defaultServer,
  hasTcp,
  newCanceller,
  onResume,
  randomBytes,
  resume,
  setUp,
} from "./platform/platform.js"
import type { MiniProgram, PlaceStorage, TlsOptions } from "./platform/types.js"
import { type Template, type Templates, type Translation, templates } from "./push/templates.js"
import { type Categories, type Category, type CategoryRules, categories } from "./push/categories.js"
import { type Condition, Conflict, UnverifiableCondition, conditionOf, conditionsOf } from "./conditions.js"
import { Cursor, type StartOption, readPush } from "./consumer/cursor.js"
import { deletionDraft } from "./deletions.js"
import { LanyingError, type Outcome, badRequest, outcomeUnknown } from "./errors.js"
import { checkList, checkOptions, described, warnOnce } from "./errors.js"
import { logOfGroup } from "./consumer/group_search.js"
import { type CountOptions, type HistoryOptions, type HistoryPage, HistoryReads } from "./history.js"
import { Demand } from "./consumer/demand.js"
import { readDeliver } from "./consumer/decoding.js"
import { InflightJobs } from "./consumer/inflight.js"
import { Job } from "./consumer/job.js"
import { type GroupOptions, Jobs, type WorkOptions, groupOptions } from "./consumer/worker.js"
import { Kind, type Credentials, isWeb } from "./network/connection.js"
import { Sequencer } from "./producer/sequencer.js"
import type { Ack, Call } from "./producer/publisher.js"
import { publishOnce } from "./producer/publish_once.js"
import { Need, type Servers, awaitSeed, hasBegun } from "./network/discovery.js"
import type { NodeFailure, FailureKind } from "./network/failure.js"
import { Liveness } from "./network/liveness.js"
import type { ClientState, StateListener, StateName } from "./network/state.js"
import { Logs } from "./logs.js"
import { type LogInfo, MAIN, Routes } from "./routes.js"
import { type SubscribeOptions, Subscription } from "./consumer/subscription.js"
import { type ReplyOptions, type RequestOptions, Requester, replyDraft } from "./replies.js"
import {
  ROOMS_TABLE,
  type RoleOptions,
  type RoomMember,
  type RoomWatch,
  Rooms,
  type RosterChange,
  roomTopic,
} from "./rooms.js"
import { RowReader } from "./tables/row_reader.js"
import { type Change, type PutOptions, Row, type RowPage, changeDraft } from "./rows.js"
import {
  DELETE,
  type IncrementOptions,
  type ReadOptions,
  type Readers,
  Table,
  type WriteOptions,
} from "./tables/table.js"
import { type Action, NOTIFY_OPTIONS, type NotifyOptions, notification } from "./push/notification.js"
import { notificationId, withdrawal } from "./push/notification.js"
import { Presence, type PresenceChange } from "./presence.js"
import { type Device, type ImportedDevice, type Preferences, Push } from "./push/push.js"
import type { InboxEntry, InboxOptions, ListedEntry, NotificationsOptions } from "./push/inbox.js"
import type { DisableOptions, EnableOptions } from "./push/subscription.js"
import { RowUpdates } from "./tables/updates.js"
import { Watch, type WatchOptions } from "./tables/watch.js"
import {
  type WebhookAttempt,
  type WebhookInfo,
  type WebhookOptions,
  type WebhookSettings,
  Webhooks,
} from "./push/webhooks.js"

/** `publishMany` splits its messages into segments of this size, which fit the batches of a slow link. */
const PART_BYTES = 4_000
/** The smallest `failFastAfter`, in seconds. An ordinary election takes less. */
const FAIL_FAST_S_MIN = 3

/** Returns a random whole number below 2^52. */
const randomNumber = () => randomBytes(13).reduce((number, byte) => 16 * number + (byte & 15), 0)
/**
 * The random number from which the ids of delayed messages rise. Rising ids order those that are due at the same time.
 */
let firstLaterId: number | undefined
let laterCount = 0

export interface ConnectOptions extends Credentials {
  /** How many seconds a call retries before it fails. */
  timeout?: number
  /** Called if a restore from backup has lost messages that this client published. */
  onRewind?: (error: LanyingError) => void
  /** Called whenever the name of `client.state` changes. */
  onState?: StateListener
  /** Once a log has been unreachable for this many seconds, at least 3, new calls fail at once. It is off by default. */
  failFastAfter?: number
  /** Closes the connections for publishing and for reads after 28 idle seconds. The next call then connects first. */
  closeIdle?: boolean
  /** In a mini program: `wx` or `uni`. */
  platform?: MiniProgram
  /** Where `remember` saves positions. The default is `sessionStorage`, or the mini program's storage. */
  storage?: PlaceStorage
}
export interface CallOptions {
  timeout?: number
}
export interface PublishOptions extends MessageOptions, CallOptions {
  /** Throws `Conflict`, and stores nothing, if the topic has a message after this seq. */
  ifLastSeq?: number
}
export interface BatchOptions extends CallOptions {
  /** Throws `Conflict`, and stores nothing, unless all of these hold. */
  conditions?: Condition[]
}
/** A handle for a delayed message. */
export interface Later {
  id: number
  due: Value
  /** The log that stores the message. Absent for `main`. */
  log?: string
}
/** A pending delayed message or batch. `due` is in ns since the epoch. */
export interface DelayedMessage {
  id: string
  due: bigint
  topic: string
  messages: number
  bytes: number
}
/** One message of an atomic batch, or one put or delete. */
export type BatchItem = [topic: string, payload: Payload, options?: MessageOptions] | Change
export interface TableStat {
  table: string
  /** The age in seconds at which its rows expire. Absent if they never do. */
  max_age_s?: number
  rows: number
  bytes: number
}

const draftsOf = (items: Iterable<BatchItem>) =>
  Array.from(checkList("messages", items), (item) => {
    if (Array.isArray(item)) return draftOf(...item)
    if ("table" in Object(item)) return changeDraft(item)
    throw badRequest("a message of a batch is [topic, payload, options], and a put is { table, key, value }")
  })

/**
 * Returns a client for the cluster of `servers`: `ws://host:port`, `wss://host:port`, or in Node.js `host:port`. One
 * reachable node is enough. A browser defaults to the page's origin.
 *
 * Connections open on demand, so this succeeds even if all nodes are down. A call fails if no node can serve it within
 * `timeout`. Throws `unsupported` if the platform lacks something.
 */
export async function connect(servers?: string | string[], options: ConnectOptions = {}): Promise<Client> {
  checkOptions(options, "token timeout tls onRewind onState failFastAfter closeIdle platform storage")
  setUp(options.platform)
  const addresses = String(servers ?? defaultServer())
    .split(",")
    .map((address) => address.trim().replace(/^http/, "ws").replace(/\/$/, ""))
  for (const address of addresses)
    if (!(isWeb(address) || (hasTcp() && /:\d+$/.test(address))))
      throw badRequest(`a server is ws://host:port, or in Node.js host:port, not ${address}`)
  const failFastAfter = options.failFastAfter ?? Infinity
  if (!(typeof failFastAfter === "number" && failFastAfter >= FAIL_FAST_S_MIN))
    throw badRequest(`failFastAfter is at least ${FAIL_FAST_S_MIN} seconds, not ${described(failFastAfter)}`)
  return new Client(addresses, options)
}

export class Client {
  /** The devices, inbox and preferences of the token's user. */
  readonly push: Push
  /** The sets of users that broadcasts go to. */
  readonly audiences: Audiences = audiences((...request) => this.push.callHttp(...request))
  /** The texts of notifications, in several languages. */
  readonly templates: Templates = templates((...request) => this.push.callHttp(...request))
  /** Notifications to whole audiences. */
  readonly broadcasts: Broadcasts = broadcasts(
    (...request) => this.push.callHttp(...request),
    async () => {
      if (IS_MINI) await awaitSeed(this._servers, this._timeout)
      return randomBytes(12).join("-")
    },
  )
  /** The rules for each kind of notification, and what providers call it. */
  readonly categories: Categories = categories((...request) => this.push.callHttp(...request))
  /** HTTP endpoints that a pusher sends messages to. */
  readonly webhooks: Webhooks
  /** The members of rooms, and their roles. */
  readonly rooms: Rooms
  private readonly _closed = newCanceller()
  private readonly _servers: Servers
  private readonly _logs: Logs
  /** The log that `log` has bound this client to. */
  private _only: string | undefined
  private readonly _readers: Readers
  private readonly _updates: RowUpdates
  private readonly _history: HistoryReads
  private readonly _requester: Requester
  private readonly _timeout: number
  private readonly _storage: PlaceStorage | undefined
  private readonly _stopListening = onResume((isNetworkNew) => this._logs.probe(isNetworkNew))

  constructor(
    addresses: string[],
    { timeout = 30, onRewind, onState, failFastAfter, closeIdle = false, storage, ...credentials }: ConnectOptions,
  ) {
    this._storage = storage
    this._timeout = timeout
    this._logs = new Logs(addresses, credentials, onRewind, failFastAfter ?? Infinity, closeIdle)
    if (onState) this.onState(onState)
    this._updates = new RowUpdates(this._logs, timeout)
    this._servers = this._logs.main
    this._readers = { _causal: new RowReader(this._servers), _linearizable: new RowReader(this._servers, true) }
    this._history = new HistoryReads(this._logs, this._readers._causal, timeout)
    this._requester = new Requester(this._logs, this._send.bind(this))
    this.push = new Push({ servers: this._servers, timeout, signal: this._closed.signal, pause, sleep })
    this.webhooks = new Webhooks(this.push)
    const ownUser = async () => (await this.ask("rights")).user as string | null
    this.rooms = new Rooms(this.table(ROOMS_TABLE), this._send.bind(this), ownUser)
  }

  /** Whether the client has the connections that it needs, and why not. It is the same object until that changes. */
  get state(): ClientState {
    return this._logs._reporter._state
  }
  /** Calls `listener` whenever the name of `state` changes. Returns a function that removes it. */
  onState(listener: StateListener): () => void {
    return this._logs._reporter._listen(listener)
  }
  /** @internal Tells the stores why attempts to connect fail, or that none does. There is one such listener. */
  onAttempts(listener: (failure?: NodeFailure) => void): void {
    this._logs._reporter._onAttempts = listener
  }

  /**
   * Publishes one message, and resolves when it is on disk on a majority of nodes. Messages keep call order, and
   * retries store no duplicates. An error's `outcome` says whether the message may be stored.
   */
  async publish(topic: string, payload: Payload, options?: PublishOptions): Promise<Ack> {
    checkOptions(options, "key headers ifLastSeq timeout")
    const conditions = conditionOf(options, "ifLastSeq", { filter: topic })
    const draft = draftOf(topic, payload, { key: options?.key, headers: options?.headers })
    return (await this._send([draft], options, conditions))[0]
  }

  /** Publishes `payloads` in as many batches as needed, and resolves when all are stored. */
  async publishMany(topic: string, payloads: Iterable<Payload>, options?: CallOptions): Promise<Ack[]> {
    checkOptions(options, "timeout")
    const parts: Draft[][] = []
    let size = PART_BYTES
    for (const payload of checkList("payloads", payloads)) {
      const draft = draftOf(topic, payload)
      if (size + draft.bytes > PART_BYTES) {
        parts.push([])
        size = 0
      }
      lastOf(parts)!.push(draft)
      size += draft.bytes
    }
    const call = {}
    const results = await Promise.all(
      parts.map((part) => this._send(part, options, [], call).catch((error: Error) => error)),
    )
    const acks = results.filter(Array.isArray).flat() as Ack[]
    const failed = results.find((result) => !Array.isArray(result)) as Error | undefined
    if (failed) throw acks.length ? outcomeUnknown(`partly stored: ${failed.message}`) : failed
    return acks
  }

  /** Publishes messages of any topics of one log as one batch: all become visible together, or none does. */
  async publishBatch(messages: Iterable<BatchItem>, options?: BatchOptions): Promise<Ack[]> {
    checkOptions(options, "conditions timeout")
    return this._send(draftsOf(messages), options, conditionsOf(options))
  }

  /** Publishes what `make` adds as one atomic batch, when it has returned. If it throws, nothing is stored. */
  async batch(make: (batch: Batch) => unknown, options?: CallOptions): Promise<Ack[]> {
    checkOptions(options, "timeout")
    const [drafts, conditions] = await collect(make)
    return drafts.length || conditions.length ? this._send(drafts, options, conditions) : []
  }

  /**
   * Publishes an atomic batch, unless this or another process has published the same messages under the same `name`.
   * Other messages under that name throw `key_reused`. The log remembers names for a week, up to the latest 1,000,000.
   * If attempts may differ, as in a time, pass `identifiedBy: []`: the name alone then counts. Or pass the messages
   * without what differs.
   *
   * A stored batch answers every repetition, whatever its conditions. A `Conflict` is repeated only for the same ones.
   */
  async publishOnce(
    name: string,
    messages: Iterable<BatchItem>,
    options: BatchOptions & { identifiedBy?: Iterable<BatchItem> } = {},
  ): Promise<Ack[]> {
    checkOptions(options, "conditions identifiedBy timeout")
    const conditions = conditionsOf(options)
    const drafts = draftsOf(messages)
    const identity = options.identifiedBy == null ? drafts : draftsOf(options.identifiedBy)
    return (
      this._logs._failFast(drafts) ??
      publishOnce(this._logs, name, drafts, identity, conditions, options.timeout ?? this._timeout)
    )
  }

  /**
   * Deletes the message `seq` of `topic`, with its dead letters and its retained MQTT message. The deletion is itself a
   * message, to `$sys.deleted.` and `topic`, and this resolves to its ack. A token needs the permission `delete`.
   *
   * It is no error if the message is already gone. Throws `bad_batch` if `seq` belongs to another topic or lies beyond
   * the end of the log. Other errors and retries are those of `publish`.
   */
  async deleteMessage(topic: string, seq: number, options?: CallOptions): Promise<Ack> {
    checkOptions(options, "timeout")
    return (await this._send([deletionDraft(topic, seq)], options))[0]
  }

  /**
   * Notifies `user`: in the inbox at once, and on the user's devices unless it is confirmed in time. Resolves to the
   * notification's id when it is stored. Errors and retries are those of `publish`. With `template` or `silent`, the
   * options take the place of the title.
   */
  async notify(
    user: string,
    title: string | (NotifyOptions & CallOptions),
    options: NotifyOptions & CallOptions = {},
  ): Promise<string> {
    if (title && typeof title === "object") [title, options] = ["", { ...title, ...checkOptions(options, "timeout") }]
    const { timeout, ...more } = checkOptions(options, `${NOTIFY_OPTIONS} timeout`)
    return notificationId((await this.publishBatch([notification(user, title, more)], { timeout }))[0])
  }

  /**
   * Takes the notification `id` back from `user`: it leaves the inbox, and wakes no further device. It resolves when the
   * withdrawal is stored. An unknown id is no error. Errors and retries are those of `publish`.
   */
  async withdraw(user: string, id: string, options?: CallOptions): Promise<void> {
    await this.publishBatch([withdrawal(user, id)], checkOptions(options, "timeout"))
  }

  /**
   * Publishes a request, and resolves to the first reply. Throws `timeout` if the request is stored and no reply has come
   * in time; it may still be processed. Other errors are those of `publish`.
   */
  async request(topic: string, payload: Payload, options: RequestOptions = {}): Promise<Message> {
    checkOptions(options, "key headers replyTopic timeout")
    return this._requester.request(topic, payload, options, options.timeout ?? this._timeout)
  }

  /** Publishes the reply to `request`, a message or job. Throws `bad_request` if it is no request, or `allow` forbids it. */
  async reply(request: Message, payload: Payload, options?: ReplyOptions & CallOptions): Promise<Ack> {
    const { timeout, ...more } = checkOptions(options, "headers allow timeout") ?? {}
    return (await this._send([replyDraft(request, payload, more)], { timeout }))[0]
  }

  private _send(drafts: Draft[], options?: CallOptions, conditions: Condition[] = [], call?: Call): Promise<Ack[]> {
    const failing = !hasBegun(options) && this._logs._failFast(drafts)
    if (failing) return failing
    this._updates._noteIncrements(conditions)
    return this._logs.publish(drafts, options?.timeout ?? this._timeout, conditions, call)
  }

  /**
   * Schedules one message for publication after `delay` seconds, or `at` a given time. It is published exactly once,
   * despite failures. `cancelDelayed` withdraws it. One client's messages with the same `at` keep call order.
   */
  async publishLater(
    topic: string,
    payload: Payload,
    options: MessageOptions & CallOptions & { delay?: number; at?: Date } = {},
  ): Promise<Later> {
    const { delay, at, timeout, ...more } = checkOptions(options, "delay at key headers timeout")
    if (at ? !at.getTime || delay !== undefined : !(delay! >= 0))
      throw badRequest("give either a delay in seconds or at, a Date")
    if (+at! < Date.now() - 60_000) warnOnce("at is in the past")
    const drafts = [draftOf(topic, payload, more)]
    const runs = encodeRuns(drafts)
    const failing = this._logs._failFast(drafts)
    if (failing) return failing
    const order = ++laterCount
    if (IS_MINI) await awaitSeed(this._servers, timeout ?? this._timeout)
    const batch = encodeBatch(randomBytes(16), 1, runs)
    const id = (firstLaterId ??= randomNumber()) + order
    const header = { id, due: at ? at.getTime() * 1e6 : null, delay: at ? null : Math.floor(delay! * 1e9) }
    const [log, { timestamp }] = await this._logs.askFor(topic, Kind.delay, header, timeout ?? this._timeout, [batch])
    return { id, due: timestamp, ...(log !== MAIN && { log }) }
  }
  /** Cancels a delayed message, given its handle or id, and says what has become of it. Survives a failover. */
  async cancelDelayed(later: Later | string): Promise<"cancelled" | "published" | "unknown"> {
    checkOptions(arguments[1])
    const hex = (part: Value) => (part as bigint).toString(16).padStart(16, "0")
    const [id, log = MAIN] =
      typeof later === "string" ? later.split(":").reverse() : [hex(later.due) + hex(later.id), later.log]
    return (await this._askIn(log, "delayed_cancel", { id })).outcome as "cancelled"
  }
  /** Lists the pending delayed messages, earliest first. */
  async delayed(filter?: string): Promise<DelayedMessage[]> {
    checkOptions(arguments[1])
    if (filter) checkFilter(filter)
    const found: DelayedMessage[] = []
    for (const log of this._only ? [this._only] : this._logs.each(filter ? [filter] : undefined))
      for (let after: string | undefined, more: Value = true; more;) {
        const page = await this._askIn(log, "delayed", { filter, after })
        const rows = page.rows as unknown as DelayedMessage[]
        found.push(...(log === MAIN ? rows : rows.map((row) => ({ ...row, id: `${log}:${row.id}` }))))
        after = lastOf(rows)?.id
        more = page.more
      }
    return found.sort((message, other) => Number(BigInt(message.due) - BigInt(other.due)))
  }

  /**
   * Subscribes to the matching topics: no gaps or duplicates across failovers, and in order within each log. At `new`,
   * it gets all that this client publishes after this call, and all that others publish after `ready`.
   */
  subscribe(filter: string | string[] = ">", options: SubscribeOptions = {}): Subscription {
    checkOptions(options, "start until skipExpired remember storage timeout")
    return new Subscription(this._logs, filter, { storage: this._storage, ...options }, this._timeout, this._only)
  }

  /**
   * Watches the users who subscribe to `topic`: who is online, and then each change. `timeout` is the seconds without a
   * usable node after which reading fails. In a browser the default is no limit.
   */
  presence(topic: string, options: CallOptions = {}): Presence {
    const { timeout = this._servers.isWeb ? Infinity : this._timeout } = checkOptions(options, "timeout")
    return new Presence(this._servers, topic, timeout)
  }

  /**
   * The newest `limit` (50) matching messages, or those below `before`. A page has at most about 1 MiB, so go on while it
   * has `more`. Throws `bad_request` if the filters span logs, and `rewound` if a restore has replaced `before`.
   */
  history(filter: string | string[] = ">", options: HistoryOptions = {}): Promise<HistoryPage> {
    return this._history.readPage(filter, options, this._only)
  }

  /**
   * Counts the matching messages after the seq `after`. A count that equals `limit` has stopped there. Without a limit
   * it is exact, and throws `bad_request` from 100,000 messages on.
   */
  async count(filter: string | string[] = ">", options: CountOptions & { after?: number } = {}): Promise<number> {
    const { after = 0, ...others } = checkOptions(options, "after limit timeout")
    return (await this._history.readCounts([[filter, after]], others, this._only))[0]
  }

  /** Like `count`, for each filter in `after` with a seq of its own. One request counts for 100 filters. */
  async countMany(after: Record<string, number>, options: CountOptions = {}): Promise<Record<string, number>> {
    if (typeof after !== "object" || !after || Symbol.iterator in after)
      throw badRequest('countMany takes a seq for each filter, like { "room.7b.>": 16 }')
    const asked = Object.entries(after)
    const counts = await this._history.readCounts(asked, options, this._only)
    return Object.fromEntries(asked.map(([filter], at) => [filter, counts[at]]))
  }

  /**
   * Joins a consumer group as a worker. Each message goes to one worker, and is redelivered unless it is acknowledged.
   * The first worker creates the group; later ones may omit the filter and the options.
   */
  work(group: string, filter?: string | string[], options: WorkOptions = {}): Jobs {
    checkOptions(options, "mode start credit hold ackTimeout maxDeliver backoff timeout")
    return new Jobs(this._logs, group, filter, options, this._timeout, this._only)
  }

  /** Changes the given options of a consumer group, which keeps its progress and its workers. */
  async setGroup(group: string, options: GroupOptions & { filter?: string | string[] }): Promise<Fields> {
    checkOptions(options, "filter hold ackTimeout maxDeliver backoff")
    return this.ask("group_set", { group, ...groupOptions(options.filter, options) })
  }
  /** Moves a consumer group: earlier messages count as settled, and all others are delivered. Running jobs are lost. */
  async seekGroup(group: string, to: "first" | "new" | number | Date): Promise<Fields> {
    checkOptions(arguments[2])
    if (IS_MINI) await awaitSeed(this._servers, this._timeout)
    const number = randomNumber() + 1 // makes a retry harmless
    return this.ask("group_seek", { group, to: to instanceof Date ? to.toISOString() : `${to}`, number })
  }

  /** Returns the table `name`, which keeps the newest value for each key. A table needs no creating. */
  table(name: string): Table {
    checkOptions(arguments[1])
    return new Table(name, this._servers, this._readers, this._send.bind(this), this._timeout, this._updates)
  }

  /**
   * Reads a row, lets `fill` fill a batch, and stores that if the row is unchanged. It takes turns and starts again like
   * `Table.update`, and returns the last result of `fill`. If that throws or adds nothing, nothing is written. A
   * condition that `fill` adds throws `Conflict` if it fails twice in a row.
   */
  async transact<T>(
    table: string,
    key: string,
    fill: (row: Row | null, batch: Batch) => T | Promise<T>,
    options: CallOptions = {},
  ): Promise<T> {
    checkOptions(options, "timeout")
    return this._updates.run(this.table(table), key, options.timeout, async (row) => {
      let result: T
      const [drafts, conditions] = await collect(async (batch) => {
        batch.requireRow(table, key, row?.seq ?? 0)
        result = await fill(row, batch)
      })
      return async (publish) => {
        if (drafts.length) await publish(drafts, conditions)
        return result
      }
    })
  }

  /** Lists the tables that have rows or a maximum age, by name, as the leader sees them. */
  async tables(): Promise<TableStat[]> {
    return (await this.ask("tables")).rows as unknown as TableStat[]
  }

  /** Lists the logs other than `main`, oldest first. */
  async logs(): Promise<LogInfo[]> {
    return (await this._askIn(MAIN, "logs", {})).logs as unknown as LogInfo[]
  }

  /**
   * Returns this client, bound to the log `name`: its operations, subscriptions and groups are those of that log alone.
   * The two share their connections, and close together.
   */
  log(name: string): Client {
    const bound: Client = Object.create(this)
    bound._only = name
    return bound
  }

  /**
   * Runs the operation named `verb` (docs/protocol.md) on the leader, and returns its result. It goes to `main`, or to
   * the log that has the `group` in `args`.
   */
  async ask(verb: string, args: Record<string, Value | undefined> = {}): Promise<Fields> {
    checkOptions(arguments[2])
    if (this._only || !args.group) return this._askIn(this._only ?? MAIN, verb, args)
    const isOneLog = () => !this._logs.routes.logs.length
    if (isOneLog())
      try {
        return await this._askIn(MAIN, verb, args, isOneLog)
      } catch (error) {
        // Connecting may have told the client of other logs.
        if (isOneLog() || (error as LanyingError).outcome === "unknown") throw error
      }
    return this._askIn(await logOfGroup(this._logs, args.group, this._timeout), verb, args)
  }

  private async _askIn(log: string, verb: string, args: object, wanted?: () => boolean): Promise<Fields> {
    await this._logs.find([log], this._timeout)
    const servers = this._logs._serversOf(log)
    await servers._failFast(Need.leader)
    const { body } = await servers.ask(Kind.ask, { verb, arguments: args }, this._timeout, undefined, wanted)
    return unpack(body!) as Fields
  }

  /** Checks the connections, and retries at once. Call it when a React Native app is active or online again. */
  wake(): void {
    if (IS_MINI) resume()
    else this._logs.probe()
  }

  /** Closes all connections, subscriptions and workers. Each call that is under way rejects, so await publishes first. */
  close(): void {
    this._closed.abort()
    this._logs.close()
    this._stopListening()
  }
}

/** @internal The parts without I/O, for tests. */
export const parts = [
  Cursor,
  FrameReader,
  InflightJobs,
  Sequencer,
  draftOf,
  encodeBatch,
  encodeFrame,
  encodeRuns,
  readDeliver,
  readPush,
  Routes,
  Demand,
  Liveness,
]
export { Conflict, LanyingError, UnverifiableCondition }
export { DELETE, Job, Jobs, Message, Row, Subscription, Table, Watch, notification, roomTopic, topicToken, withdrawal }
export type {
  Ack,
  Action,
  Audiences,
  Batch,
  Broadcast,
  BroadcastOptions,
  Broadcasts,
  Categories,
  Category,
  CategoryRules,
  Change,
  ClientState,
  Condition,
  CountOptions,
  Device,
  DisableOptions,
  EnableOptions,
  NodeFailure,
  FailureKind,
  ImportedDevice,
  GroupOptions,
  Headers,
  HistoryOptions,
  HistoryPage,
  InboxEntry,
  InboxOptions,
  ListedEntry,
  LogInfo,
  MessageOptions,
  MiniProgram,
  NotificationsOptions,
  NotifyOptions,
  Outcome,
  Payload,
  PlaceStorage,
  Preferences,
  Presence,
  PresenceChange,
  Push,
  PutOptions,
  IncrementOptions,
  ReadOptions,
  ReplyOptions,
  RequestOptions,
  RoleOptions,
  RoomMember,
  RosterChange,
  RoomWatch,
  Rooms,
  RowPage,
  StartOption,
  StateName,
  SubscribeOptions,
  Template,
  Templates,
  TlsOptions,
  Transaction,
  Translation,
  WatchOptions,
  WebhookAttempt,
  WebhookInfo,
  WebhookOptions,
  WebhookSettings,
  Webhooks,
  WorkOptions,
  WriteOptions,
}
