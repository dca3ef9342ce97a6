/**
 * Subscriptions: merge a `LogSubscription` for each log that can have topics of the filters.
 *
 * The logs take turns, and one that is down holds up no other. A log that is created while the subscription runs is read
 * from its first message. One that is removed is reported once, and the next loop continues without it.
 */
import { type Message, checkFilter } from "../batch.js"
import { ANY_EXPIRY, Cursor, type StartOption, parseStart } from "./cursor.js"
import { nextTurn } from "../network/backoff.js"
import { type Servers, isPermanent } from "../network/discovery.js"
import { type LanyingError, badRequest, warn } from "../errors.js"
import { joinPlaces, splitPlaces } from "../lineage.js"
import { LogSubscription } from "./log_subscription.js"
import { NewStart } from "./new_start.js"
import { type Logs, unknownLog } from "../logs.js"
import { defaultStorage } from "../platform/platform.js"
import type { PlaceStorage } from "../platform/types.js"
import { MAIN } from "../routes.js"
import { fullName, loadPlace, savePlace } from "./saved_places.js"

const FILTERS_MAX = 64

export interface SubscribeOptions {
  /** Where to begin. `first` is the oldest message there is, `new` the next one that is published. */
  start?: StartOption
  /** The last seq to return, or `last` for the newest message when the subscription opens. */
  until?: number | "last" | Date
  /** Leaves out the messages that a retention rule has expired, instead of throwing `trimmed`. */
  skipExpired?: boolean
  /** Saves the position under this name, for these filters and this user. After a reload it overrides `start`. */
  remember?: string
  /** Where `remember` saves it, if not in the client's storage. */
  storage?: PlaceStorage
  /** Seconds without a usable node after which reading fails. In a browser the default is no limit. */
  timeout?: number
}

interface Source {
  servers: Servers
  reader: LogSubscription
  isFromFirst: boolean
  isFilling?: boolean
  /** The error that the next read throws. */
  failure?: unknown
}

/** A stream of messages without gaps or duplicates, ordered within each log. Use `for await`; leaving the loop closes it. */
export class Subscription implements AsyncIterableIterator<Message> {
  private readonly _filters: string[]
  private _start!: StartOption
  /** Resolves when the saved place is loaded. */
  private _loading: Promise<void> | undefined
  /** The name under which the place is saved, from then on. */
  private _savedAs: string | undefined
  private _saved: string | undefined
  /** The error of an asynchronous storage, which the next read throws. */
  private _saveFailure: unknown
  private readonly _newStart: NewStart
  private readonly _timeout: number
  /** If `start` is a place, its part for each log. */
  private _places: Map<string, string> | undefined
  /** The reader of each log. The log whose turn it is comes first. */
  private readonly _sources = new Map<string, Source>()
  private _current: LogSubscription | undefined
  /** Whether the logs that `start` names are known to exist or not. */
  private _isPlanned = false
  private _hasBegun = false
  /** Why the options do not fit the logs. */
  private _misfit: LanyingError | undefined
  /** Removed logs that the program has not been told of. */
  private readonly _removed: LanyingError[] = []
  private _wakeReader = () => {}
  private _closed = false
  /** Whether a caller is waiting for a batch. A second one would take messages from it. */
  private _isRead = false
  private readonly _follow = () => this._followRoutes()

  /** @internal */
  constructor(
    private readonly _logs: Logs,
    filter: string | string[],
    private readonly _options: SubscribeOptions,
    timeout: number,
    /** The only log to read. */
    private readonly _only?: string,
  ) {
    const { start = "first", until, remember } = _options
    const isPast = until instanceof Date && +until <= Date.now()
    if (until !== "last" && !isPast && !Number.isSafeInteger(until ?? 0))
      throw badRequest(`until must be "last" or a seq, or a Date in the past, not ${until}`)
    if (remember !== undefined && !(_options.storage ??= defaultStorage())?.setItem)
      throw badRequest("`remember` needs a browser, or a `storage` with getItem and setItem")
    const filters = (this._filters = [filter].flat())
    // A node closes the shared connection for invalid filters, and a page would retry forever.
    const isText = filters.every((filter) => typeof filter === "string")
    if (!filters.length || filters.length > FILTERS_MAX || !isText)
      throw badRequest(`a subscription has 1 to ${FILTERS_MAX} filters, which are text of up to 255 bytes`)
    filters.forEach(checkFilter)
    this._newStart = new NewStart(filters)
    this._beginAt(start)
    this._timeout = _options.timeout ?? (_logs.main.isWeb ? Infinity : timeout)
    this._enter()
    if (!remember && this._named.every((log) => _logs.routes.names.includes(log))) this._plan()
    else this.ready().catch(() => {}) // the first read reports it
  }

  private _beginAt(start: StartOption): void {
    this._start = start
    this._places = undefined
    // Without an era, a place is a seq. That of an empty log fits any number of logs.
    if (typeof start === "string" && /[:@]|^1$/.test(start)) this._places = splitPlaces(start)
    else parseStart(start)
  }

  private async _load(remember: string): Promise<void> {
    const wanted = () => !this._closed
    const name = await fullName(this._logs.main, remember, this._filters, this._timeout, wanted, () => this.ready())
    const saved = await loadPlace(this._options.storage!, name, remember)
    if (saved) this._beginAt(saved)
    this._savedAs = name
  }

  private get _named(): string[] {
    return this._only ? [this._only] : [...(this._places?.keys() ?? [])]
  }

  private _enter(): void {
    this._logs.main.enter(this)
    this._logs.listeners.add(this._follow)
    if (this._options.start === "new") this._logs._starts.add(this._newStart)
  }

  private _plan(): void {
    if (this._isPlanned || this._closed) return
    this._isPlanned = true
    for (const log of this._named)
      if (!this._logs.routes.names.includes(log)) {
        this._removed.push(unknownLog(log))
        this._places?.delete(log)
      }
    this._followRoutes()
  }

  /** Opens and closes sources, so that they are those of the filters' logs. */
  private _followRoutes(): void {
    if (!this._isPlanned || this._closed) return
    const { routes } = this._logs
    const { until } = this._options
    const logs = this._only ? [this._only] : routes.logsOf(this._filters)
    for (const [log, { servers, reader }] of this._sources) {
      this._hasBegun ||= reader.hasBegun
      if (servers.removal && !reader._isClosed) this._removed.push(servers.removal)
      if (servers.removal || !logs.includes(log)) {
        reader.close()
        this._sources.delete(log)
        this._places?.delete(log)
        if (this._current === reader) this._current = undefined
      }
    }
    const isSeq = typeof until === "number" || (!this._places && "seq" in parseStart(this._start)[0])
    if (!routes.names.includes(logs[0])) this._misfit = unknownLog(logs[0])
    else if (!this._hasBegun && isSeq && logs[1])
      this._misfit = badRequest(`a seq counts in one log, but the filters span the logs ${logs.join(" and ")}`)
    // The messages of a log that is newer than the subscription are beyond its end.
    else if (!this._hasBegun || until === undefined) for (const log of logs) if (!this._sources.has(log)) this._add(log)
    if (this._misfit) for (const { reader } of this._sources.values()) reader.close()
    this._wakeReader()
  }

  private _add(log: string): void {
    const { until } = this._options
    const whole = log === MAIN ? "first" : 1
    const [start, lineage] = parseStart(
      this._places?.get(log) ?? (this._places || this._hasBegun ? whole : this._start),
    )
    const cursor = new Cursor(this._filters, start, typeof until === "number" ? until : null, lineage)
    if (until instanceof Date) cursor.before = BigInt(+until) * BigInt(1e6)
    if (this._options.skipExpired) cursor.accepted = ANY_EXPIRY
    const servers = this._logs._serversOf(log)
    const toLast = until === "last" || until instanceof Date
    const seqOfNew = (lastSeq: number, wanted: () => boolean) =>
      this._newStart._seqIn(log, lastSeq, this._logs.routes, wanted)
    const reader = new LogSubscription(servers, cursor, this._timeout, toLast, () => this._onMove(), seqOfNew)
    this._sources.set(log, { servers, reader, isFromFirst: "first" in start })
  }

  private _onMove(): void {
    const { _starts: starts } = this._logs
    if (starts.has(this._newStart) && [...this._sources.values()].every(({ reader }) => reader.hasBegun))
      starts.delete(this._newStart)
    this._save()
  }

  private async _prepare(): Promise<void> {
    if (!this._isPlanned) {
      const { remember } = this._options
      if (remember)
        await (this._loading ??= this._load(remember).catch((error) => {
          this._loading = undefined // the next read tries again
          throw error
        }))
      await this._logs.find(this._named, this._timeout, () => !this._closed)
      this._plan()
    }
  }

  /** Resolves when the start position is fixed in every log. Every message that any client publishes after that is received. */
  async ready(): Promise<void> {
    await this._prepare().catch((error) => {
      if (!this._closed) throw error
    })
    for (let routes; routes !== this._logs.routes;) {
      routes = this._logs.routes
      if (this._misfit) throw this._misfit
      await Promise.all(Array.from(this._sources.values(), ({ reader }) => reader.ready()))
    }
  }

  /** The seq to resume from, if the subscription has one log. All matching messages below it have been returned. */
  get nextSeq(): number {
    const [source, other] = this._sources.values()
    if (other) throw badRequest(`the subscription spans the logs ${[...this._sources.keys()].join(" and ")}: use place`)
    return source?.reader.nextSeq ?? notReady()
  }
  /** The seq up to which it has read its log: what a condition on its filters takes. */
  get lastSeq(): number {
    return this.nextSeq - 1
  }
  /**
   * Where to resume, such as `16@3f2a91c0`, or `main:16@3f2a91c0,quotes:7@91aa02bc` for several logs. Used as `start`, it
   * detects a restore from backup.
   */
  get place(): string {
    return this._place ?? notReady()
  }
  private get _place(): string | undefined {
    const places = new Map<string, string>()
    for (const [log, { reader, isFromFirst }] of this._sources) {
      const { place } = reader
      if (place) places.set(log, place)
      else if (!isFromFirst) return // a log that a place lacks is read from its first message
    }
    return places.size ? joinPlaces(places) : undefined
  }
  private _save(): void {
    const name = this._savedAs
    // Until the program has heard of a removed log, a reload must find it in the place.
    const place = name && !this._removed.length && this._place
    if (!place || place === this._saved) return
    savePlace(this._options.storage!, name, place, (error) => this._onSaveFailure(error))
    this._saved = place
  }
  private _onSaveFailure(error: unknown): void {
    if (this._closed) return warn(error) // no read is left to throw it
    this._saved = undefined
    this._saveFailure = error
    this._wakeReader()
  }

  [Symbol.asyncIterator](): this {
    return this
  }
  async next(): Promise<IteratorResult<Message, undefined>> {
    if (this._closed) await nextTurn()
    else if (this._current?._hasMessages) this._save()
    else {
      if (this._isRead) throw badRequest("a subscription has one reader at a time")
      this._isRead = true
      try {
        do await this._advance()
        while (!this._closed && !this._current?._hasMessages)
      } catch (error) {
        if (this._closed) return this.return()
        this._leave()
        for (const { reader } of this._sources.values()) reader.pause()
        this._save()
        throw error
      } finally {
        this._isRead = false
      }
    }
    if (this._closed) return { done: true, value: undefined }
    return { done: false, value: this._current!.takeOne() }
  }
  async return(): Promise<IteratorResult<Message, undefined>> {
    this.close()
    return { done: true, value: undefined }
  }

  /** Yields the messages in lists of up to a few thousand, each of one log, which is several times faster. */
  async *batches(): AsyncGenerator<Message[], void, undefined> {
    for await (const first of this) yield [first, ...(this._current?.takeAll() ?? [])]
  }

  /** Makes the next log that has messages the current one, or closes the subscription at the end of all logs. */
  private async _advance(): Promise<void> {
    if (this._closed) return
    this._current = undefined
    if (!this._logs.listeners.has(this._follow)) {
      this._enter()
      this._followRoutes()
    }
    await this._prepare()
    this._save()
    while (!this._closed) {
      const failure = this._saveFailure ?? this._misfit ?? this._removed.shift()
      this._saveFailure = undefined
      if (failure) throw failure
      let isOpen = false
      for (const [log, source] of this._sources) {
        const { reader, failure } = source
        source.failure = undefined
        if (failure) throw failure
        if (reader._hasMessages) {
          this._current = reader
          this._sources.delete(log)
          this._sources.set(log, source)
          return this._fillOthers()
        }
        isOpen ||= !reader._isClosed
      }
      if (!isOpen) return this.close()
      this._fillOthers()
      await new Promise<void>((resolve) => (this._wakeReader = resolve))
    }
  }

  private _fillOthers(): void {
    for (const source of this._sources.values()) {
      const { reader } = source
      if (source.isFilling || source.failure || reader._hasMessages || reader._isClosed) continue
      source.isFilling = true
      reader
        .fill()
        .catch((error) => {
          if (this._isRead || isPermanent(error)) source.failure = error // an outage that nobody waited for is retried
        })
        .then(() => {
          source.isFilling = false
          this._wakeReader()
        })
    }
  }

  private _leave(): void {
    this._logs.main.resources.delete(this)
    this._logs.listeners.delete(this._follow)
    this._logs._starts.delete(this._newStart)
  }

  /** Ends the subscription. `place` remains valid. */
  close(): void {
    this._closed = true
    this._leave()
    for (const { reader } of this._sources.values()) reader.close()
    this._wakeReader()
  }
}

function notReady(): never {
  throw badRequest("the place is known once `ready()` has returned")
}
