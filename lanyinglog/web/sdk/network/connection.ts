/**
 * One connection to one node, over a WebSocket or, in Node.js, over TCP.
 *
 * Each request has a handler for its replies. The connection ends when either side closes it, or when its `Watcher`
 * gives the node up. It tells its client's `Link` what it learns.
 */
import { type Fields, type Frame, FrameReader, encodeFrame } from "../codec.js"
import { LanyingError, type Outcome, warn } from "../errors.js"
import { type NodeFailure, type FailureKind, failureOf, kindOf, newFailure } from "./failure.js"
import type { Lineage } from "../lineage.js"
import { ACTIVE_S, type Link, PROVEN_BYTES, TransferMeter, now } from "./link.js"
import { State } from "./liveness.js"
import { IS_MINI, isOffline, needsSeed, openTcp, openWebSocket, setSeed } from "../platform/platform.js"
import type { TlsOptions, Transport } from "../platform/types.js"
import { freeSlot, takeSlot } from "./socket_limit.js"
import { SILENCE_S, Watcher } from "./watcher.js"

export const enum Kind {
  hello = 1,
  publish = 2,
  subscribe = 3,
  credit = 4,
  unsubscribe = 5,
  status = 6,
  ping = 8,
  work = 10,
  settle = 11,
  transact = 12,
  delay = 13,
  newest = 21,
  ask = 22,
  rowsGet = 24,
  rowsScan = 25,
  begin = 30,
  publishPart = 31,
  want = 33,
  history = 35,
  count = 36,
  watchPresence = 42,
  acked = 66,
  subscribed = 67,
  unsubscribed = 69,
  error = 73,
  working = 75,
  deliver = 76,
  settled = 77,
  reclaim = 78,
  routes = 79,
  partReceived = 89,
}
const SUBPROTOCOL = "lanyinglog.v2"
/** The size of one packet. To lose a connection with no more than this unconfirmed says nothing about its link. */
export const PACKET_BYTES = 1400
/**
 * How often the client pings while a long frame is arriving. A node drops a silent browser, and its own pings wait
 * behind that frame.
 */
const SEND_INTERVAL_S = 20
/** How long a connection may stay silent after an app resumes, before it is replaced. */
const RESUME_S = 3

export interface Credentials {
  /** The TLS options for a cluster that uses TLS. Node.js only. */
  tls?: TlsOptions
  /** A token, or a function that returns one. The function is called again when a node refuses its token. */
  token?: string | (() => string | Promise<string>)
}

const LOOPBACK = /\/\/(localhost|127\.[\d.]+|\[::1])([:/]|$)/
export const isWeb = (address: string) => /^wss?:/.test(address)
export { now }

const errorOf = ({ header }: Frame) =>
  new LanyingError(
    header.code as string,
    header.message as string,
    header.outcome === "definite" ? "definite" : ("unknown" as Outcome),
    header.hint as string | null,
  )

export class NodeConnection {
  welcome!: Fields
  /** Resolves to the reason why the connection ended: empty if the client closed it deliberately. */
  readonly ended: Promise<string>
  _isOpen = true
  /** Why it has ended, unless the client closed it deliberately. */
  _failure: NodeFailure | undefined
  /** Whether it has failed while it was needed. */
  _isMissed = false
  /** Checks that the node is alive. It exists from the welcome on. */
  _watcher: Watcher | undefined
  /** Whether anybody waits for the node. Otherwise a silent connection is closed, and gets no spare. */
  _isNeeded = () => true
  /** Called when the state of its watcher has changed. */
  _onChange = () => {}
  /** Called when the node answers after a silence. */
  _onRecovery = () => {}
  /** How long its users can wait for a silent node. */
  _keptSMax = Infinity
  /** For how long it had been silent when it ended. That counts towards the timeouts of its users. */
  _silentS = 0
  /** Until when it counts as active although no reply is due, because messages are likely. */
  _activeUntil = 0
  _hasDialed = false
  _helloAt = 0
  /** When it was given to its user. */
  _usedSince = 0
  /** For a spare that has never been silent: from when an acknowledgement shows that replacing has helped. */
  _provenAfter = Infinity
  /** Whether its welcome is overdue. */
  _isOverdue = false
  _heardAt = 0
  /** How many bytes were sent since `_heardAt`. */
  _unheardBytes = 0
  /** When the node last confirmed that it leads. */
  _ledAt = 0
  /** Which call of the token function its token is from. */
  _tokenNumber = 0
  /**
   * Discards the token, so that whoever is forbidden retries with a new one. It exists only if the token was not
   * fetched for this connection.
   */
  _dropToken: (() => void) | undefined
  /** The node's reason, if it has rejected the token. */
  refusal: LanyingError | undefined
  /** The error for callers, if the server is too old for this client. */
  _tooOld: LanyingError | undefined
  /** For `network/socket_limit.ts`: whether closing it would cost its users no more than a reconnect. */
  isIdle?: () => boolean
  /** Whether it should get no further request, because another connection waits for its socket. */
  isDraining?: boolean
  /** The version of the routes, if it has changed since the welcome. */
  _routesVersion: number | undefined
  /** Called when `main` announces another version of the routes. */
  _onRoutes = (_version: number) => {}
  /** Reads that the node has not answered yet. */
  unconfirmed = 0
  /** Uploaded bytes that the node has not answered yet. */
  _unconfirmedBytes = 0
  /** Whether a user has asked for frames of any size. If the link proves slow, it must ask again on a new connection. */
  _expectsLarge = false
  /** Measures how fast a frame arrives. It exists while each read ends inside a frame. */
  private _meter: TransferMeter | undefined
  private _openedAt = 0
  private _countedAt = now()
  /** How many bytes it has carried in both directions since `_countedAt`. */
  private _carriedBytes = 0
  private _sentAt = 0
  private _transport: Transport | undefined
  private readonly _reader = new FrameReader()
  private readonly _handlers = new Map<number, (frame: Frame) => void>()
  /** The requests without a reply so far that `_dropToken` applies to. A subscription renews the token by itself. */
  private readonly _repeatable = new Set<number>()
  private _usesTls = false
  private _hello!: object
  /** The requests without a reply so far, and since when there have been some. */
  private readonly _unanswered = new Set<number>()
  private _askedAt = 0
  private _lastRequest = 0
  private _waiting = 0
  private _resolveEnded!: (why: string) => void
  /** The error frame that all handlers get when the connection ends. */
  private _lost!: Frame

  /**
   * Prepares a connection, which `_open` then opens. With `_maySpan`, it may create a group whose filters also match
   * topics of other logs.
   */
  constructor(
    readonly address: string,
    readonly link: Link,
    readonly _toLeader: boolean,
    readonly _maySpan: boolean,
  ) {
    this.ended = new Promise((resolve) => {
      this._resolveEnded = resolve
    })
  }

  /** Connects and completes the handshake, or throws. It has no timeout: `close` ends it. */
  async _open(tls?: TlsOptions, token?: string, log?: string): Promise<void> {
    const { address } = this
    const slot = IS_MINI && (await takeSlot(() => this._isOpen))
    const features = ["ask", "groups", "tables", "parts", "history"]
    // A client with the feature `logs` may create a group that spans logs, so others must not name it.
    if (!this._toLeader || this._maySpan) features.push("logs")
    if (IS_MINI && needsSeed()) features.push("seed")
    this._hello = { versions: [1, 1], client: "lanyinglog-js", features, token: token || undefined, log }
    const welcome = new Promise<Frame>((resolve) => this._handlers.set(0, resolve))
    this._hasDialed = true
    this._usesTls = !!tls && !isWeb(address)
    this._openedAt = this._heardAt = now()
    try {
      this._requireOpen()
      this._transport = isWeb(address)
        ? openWebSocket(this, `${address}/ws${this._toLeader && !log ? "?to=leader" : ""}`, SUBPROTOCOL)
        : await openTcp(this, address, tls)
      if (!this._isOpen) this._transport.close()
    } catch (error) {
      this.lose((error as Error).message)
    }
    if (IS_MINI && slot) {
      slot.conn = this
      Promise.resolve(this._transport?.freed).then(() => freeSlot(slot))
    }
    this._requireOpen()
    this.welcome = checked(await welcome).header
    this._requireOpen()
    this._requireRecentServer()
    this._watcher = new Watcher(this, isWeb(address), now() - this._helloAt)
    if (isWeb(address)) this.link.noteAnswer(now() - this._openedAt)
    if (IS_MINI && this.welcome.seed) setSeed(this.welcome.seed as string)
  }

  private _requireOpen(): void {
    if (!this._isOpen) throw errorOf(this._lost)
  }

  /**
   * Throws `unsupported_version` if the server is too old. A welcome names no release. A server with this feature has
   * all earlier ones, so no caller tests for those.
   */
  private _requireRecentServer(): void {
    if (this._supports("linearizable")) return
    const why = "the server is too old for this client: upgrade the nodes and edges first"
    this._tooOld = new LanyingError("unsupported_version", `${this.address}: ${why}`)
    this.close(why)
    throw this._tooOld
  }

  _supports(feature: string): boolean {
    return ((this.welcome.features ?? []) as string[]).includes(feature)
  }

  /** Throws unless `status`, which the node has just sent, is that of a leader. */
  _requireLeader(status: Fields): void {
    if (status.role !== "leader") throw new LanyingError("not_leader", `${this.address} is not the leader`)
    this._ledAt = now()
  }

  /**
   * Whether the node has stopped answering, or its welcome is overdue. Such a connection must get no new write, which
   * could then no longer end as `not_sent`.
   */
  get _isSilent(): boolean {
    if (!this._watcher) return this._isOverdue
    return this._watcher._state >= State.silent
  }
  /** The failure of a connection that `_isSilent`. */
  get _silence(): NodeFailure {
    return newFailure(this.address, "silent", `${this.address}: ${this.address} is silent`)
  }
  get _replyDueSince(): number | null {
    if (!this._unanswered.size || !this._isNeeded()) return null
    return this._askedAt
  }

  /**
   * Records that a user waits for messages, and fails after `timeout` without a node. The connection then stays active,
   * unless it `mayRest`: pages and apps spare their radio.
   */
  _expectMessages(timeout: number, mayRest: boolean): void {
    this._keptSMax = Math.min(this._keptSMax, timeout)
    if (!mayRest) this._activeUntil = Infinity
  }
  _noteMessage(): void {
    this._activeUntil = Math.max(this._activeUntil, now() + ACTIVE_S)
  }

  get lineage(): Lineage {
    return (this.welcome.eras ?? []) as Lineage
  }

  /** Whether a frame is arriving, and slowly. */
  get _isTrickling(): boolean {
    return this._isOpen && !!this._meter?.isSlow
  }

  /** Sends a request. `answer` gets its replies until `forget`, and an error frame if the connection ends. */
  request(
    kind: number,
    header: object,
    answer: (frame: Frame) => void,
    body?: Uint8Array[],
    id = (this._lastRequest = (this._lastRequest % 0xffffffff) + 1),
  ): number {
    this._handlers.set(id, answer)
    if (kind !== Kind.transact && kind !== Kind.subscribe) this._repeatable.add(id)
    if (!this._unanswered.size) this._askedAt = now()
    this._unanswered.add(id)
    this.send(kind, id, header, body)
    this._watcher!._noteRequest()
    return id
  }
  send(kind: number, request: number, header: object, body?: Uint8Array[]): void {
    if (!this._isOpen) return this._handlers.get(request)?.(this._lost)
    const frame = encodeFrame(kind, request, header, body)
    this._carriedBytes += frame.length
    this._unheardBytes += frame.length
    this._sentAt = this._heardAt
    this._transport!.send(frame)
  }
  forget(request: number): void {
    this._handlers.delete(request)
    this._repeatable.delete(request)
    this._unanswered.delete(request)
  }

  /** Sends a request and returns its single reply. An error reply is thrown. */
  async ask(kind: number, header: object, body?: Uint8Array[]): Promise<Frame> {
    const isUpload = kind === Kind.publish || kind === Kind.transact || kind === Kind.delay
    const uploadBytes = isUpload ? body![0].length : 0
    let request = 0
    this._unconfirmedBytes += uploadBytes
    const answer = await new Promise<Frame>((resolve) => {
      request = this.request(kind, header, resolve, body)
    })
    this._unconfirmedBytes -= uploadBytes
    this.forget(request)
    return checked(answer)
  }

  greet(): void {
    this._helloAt = this._heardAt = now() // connecting may have taken two round trips
    this.send(Kind.hello, 0, this._hello)
  }

  receive(data: Uint8Array): void {
    this._heardAt = now()
    this._unheardBytes = 0
    this.link._needsNetwork = !isOffline() && !LOOPBACK.test(this.address)
    try {
      for (const frame of this._reader.read(data)) {
        if (!this._isOpen) return
        if (frame.request === 0 && frame.kind === Kind.error) throw errorOf(frame)
        this._unanswered.delete(frame.request)
        if (this._heardAt > this._provenAfter && frame.kind === Kind.acked) {
          this._provenAfter = Infinity
          this.link._replacements._reset()
        }
        if (this._repeatable.delete(frame.request) && frame.header.code === "forbidden" && this._dropToken) {
          this._dropToken()
          frame.header.code = "not_leader" // after which every user takes a new connection
        }
        if (frame.kind === Kind.routes) this._onRoutes((this._routesVersion = frame.header.version as number))
        else this._handlers.get(frame.request)?.(frame)
      }
      this._measure(data.length)
      this._watcher?._noteHeard()
    } catch (error) {
      const { code } = error as LanyingError
      if (code === "bad_token") {
        this.refusal = error as LanyingError
        if (!this.welcome) this._failure = failureOf(this.address, error)
      }
      if (!/busy|shutting_down|no_leader|unknown_log/.test(code)) warn(error) // retrying won't fix it
      this._fail(error)
    }
  }

  /** Records a read. Only one that continues a frame shows the rate of the link: the node had sent those bytes. */
  private _measure(size: number): void {
    this._carriedBytes += size
    if (this._carriedBytes >= PROVEN_BYTES) {
      this.link.noteCarried(this._carriedBytes, now() - this._countedAt)
      this._carriedBytes = 0
      this._countedAt = now()
    }
    if (!this._reader.isInsideFrame) this._meter = undefined
    else if (!this._meter) this._meter = new TransferMeter(this.link._queueS > 0)
    else if (this._meter.add(size)) {
      this.link._noteTrickle(this._meter)
      if (this._expectsLarge) this.close("the link is too slow for large frames")
      else if (this._heardAt - this._sentAt > SEND_INTERVAL_S) this._ping()
    }
  }

  /** Pings the node at once, for example after the machine was asleep. */
  probe(hasResumed?: boolean): void {
    // A phone's sockets often die unnoticed in the background, or with a change of network.
    if (IS_MINI && hasResumed) this._watcher?._probe(2 * RESUME_S)
    else if (hasResumed && isWeb(this.address)) this._watcher?._probe(SILENCE_S.web)
    else this._watcher?._probe()
  }
  _ping(): void {
    this.send(Kind.ping, 0xffffffff, {})
  }

  /**
   * Counts the node as heard if the send buffer has shrunk since the last call, which shows that the node is reading.
   */
  _noteDrain(): void {
    const waiting = this._transport!.bufferedAmount ?? 0
    if (waiting < this._waiting) {
      this._heardAt = now()
      this._watcher!._noteHeard()
    }
    this._waiting = waiting
  }

  private get _kindOfLoss(): FailureKind {
    if (this.welcome) return "closed"
    if (this._helloAt) return "no_welcome"
    return "unreachable"
  }
  /** Whether the node has refused the token or the certificate. For a certificate, it closes without a word. */
  get _isUnauthorized(): boolean {
    const kind = this._failure?.kind
    return kind === "unauthorized" || (kind === "no_welcome" && this._usesTls)
  }

  /** Closes the connection because the network or the node has failed. Tells the link if a frame was on its way. */
  lose(why?: string, kind = this._kindOfLoss): void {
    if (this._isOpen && (this._meter || this._unconfirmedBytes > PACKET_BYTES)) this.link._noteBreak(this._openedAt)
    this.close(why || "closed or refused", kind)
  }
  _closeSilent(): void {
    this.lose(`${this.address} is silent`, "silent")
  }
  /** Closes the connection because of an `error` in the node's answer. */
  _fail(error: unknown): void {
    this.close((error as Error).message, kindOf(error))
  }

  close(why = "", kind: FailureKind = "refused"): void {
    if (!this._isOpen) return
    this._isOpen = false
    this._watcher?._stop()
    this._transport?.close()
    const message = why && `${this.address}: ${why}`
    if (why) this._failure ??= newFailure(this.address, kind, message)
    this._isMissed = !!why && this._isNeeded()
    if (this._watcher && this._isSilent) this._silentS = this._watcher._silentS
    this._lost = { kind: Kind.error, header: { code: "unavailable", message } } as unknown as Frame
    this._resolveEnded(message)
    for (const answer of this._handlers.values()) answer(this._lost)
  }
}

/** Returns `frame`, or throws if it is an error. */
export function checked(frame: Frame): Frame {
  if (frame.kind === Kind.error) throw errorOf(frame)
  return frame
}
