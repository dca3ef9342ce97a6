/**
 * One connection to one node, over a WebSocket or, in Node.js, over TCP.
 *
 * Each request has a handler for its replies. The connection ends when either side closes it, or when the node is
 * silent despite a ping: for a few seconds while the connection is active, and otherwise for `IDLE_S`. Browsers
 * throttle timers, so a late check pings first.
 * The connection tells its client's `Link` what it learns, and is as patient as that says.
 */
import { hasConditions } from "./batch.js"
import { type Fields, type Frame, FrameReader, encodeFrame } from "./codec.js"
import { LanyingError, type Outcome, warn } from "./errors.js"
import type { Lineage } from "./lineage.js"
import { type Link, PROVEN_BYTES, SLOW_BYTES_S, TransferMeter, now } from "./link.js"
import { IS_MINI, needsSeed, openTcp, openWebSocket, setSeed } from "./platform.js"
import type { TlsOptions, Transport } from "./platform_types.js"
import { freeSlot, takeSlot } from "./socket_limit.js"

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
/** To lose a connection with no more than this unconfirmed says nothing about its link. */
export const PACKET_BYTES = 1400
/** A node drops a silent browser, and its own pings wait behind a long frame. */
const SEND_INTERVAL_S = 20
/** After an app resumes, a connection that stays silent this long is replaced. */
const RESUME_S = 3
/** How long a node may be silent while a connection is active. A slow handshake or an upload raises that of the web. */
export const SILENCE_S = { tcp: 1.2, web: 3, webMax: 10 }

export interface Credentials {
  /** For a cluster with TLS. Node.js only. */
  tls?: TlsOptions
  /** A token, or a function that returns one. The function is called again when a node refuses its token. */
  token?: string | (() => string | Promise<string>)
}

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
  isOpen = true
  /** Whether a reply is due. Otherwise the longer timeout `IDLE_S` applies. */
  isReplyDue = () => true
  /** Until then it counts as active all the same, because more messages are likely. */
  activeUntil = 0
  /** When the node last confirmed that it leads. */
  ledAt = 0
  /** Which call of the token function its token is from. */
  tokenNumber = 0
  /** Exists if the token was not fetched for this connection. Whoever is forbidden then retries with a new one. */
  dropToken: (() => void) | undefined
  /** The node's reason, if it has rejected the token. */
  refusal: LanyingError | undefined
  _wasSilent = false
  /** For `socket_limit.ts`: whether closing it would cost its users no more than a reconnect. */
  isIdle?: () => boolean
  /** Another connection waits for its socket, so it should get no further request. */
  isDraining?: boolean
  /** The version of the routes, if it has changed since the welcome. */
  routesVersion: number | undefined
  /** Called when `main` announces another version of the routes. */
  onRoutes = (_version: number) => {}
  /** Subscriptions that the node has not confirmed yet. */
  unconfirmed = 0
  /** Uploaded bytes that the node has not answered yet. */
  unconfirmedBytes = 0
  /** Whether a user has asked for frames of any size. If the link proves slow, it must ask again on a new connection. */
  _expectsLarge = false
  /** Exists while each read ends inside a frame. */
  private _meter: TransferMeter | undefined
  private readonly _openedAt = now()
  private _greetedAt = 0
  private _countedAt = now()
  /** In both directions, since `_countedAt`. */
  private _carriedBytes = 0
  private _sentAt = 0
  private _transport: Transport | undefined
  private readonly _reader = new FrameReader()
  private readonly _handlers = new Map<number, (frame: Frame) => void>()
  /** The requests without a reply so far that `dropToken` applies to. A subscription renews the token by itself. */
  private readonly _repeatable = new Set<number>()
  private _hello!: object
  private readonly _timer: ReturnType<typeof setInterval>
  private _lastRequest = 0
  private _heardAt = now()
  private _askedAt = 0
  private _checksSinceAsked = 0
  /** When it was last seen inactive. */
  private _idleAt = 0
  /** Sent since `_heardAt`. */
  private _unheardBytes = 0
  private _waiting = 0
  private _resolveEnded!: (why: string) => void
  /** The error frame that all handlers get when the connection ends. */
  private _lost!: Frame

  private constructor(
    readonly address: string,
    readonly link: Link,
    /** On the web, it holds only for the handshake. */
    private readonly _silenceS: number,
    private readonly _wanted: () => boolean,
  ) {
    this.ended = new Promise((resolve) => {
      this._resolveEnded = resolve
    })
    this._timer = setInterval(() => this._checkLiveness(), 1000 * Math.min(1, _silenceS / 8))
    link.suspects.add(this)
  }

  /** Connects and completes the handshake, or throws. The connection closes soon after `wanted` turns false. */
  static async open(
    address: string,
    link: Link,
    toLeader: boolean,
    wanted: () => boolean,
    silenceS: number,
    tls?: TlsOptions,
    token?: string,
    log?: string,
    maySpan = false,
  ): Promise<NodeConnection> {
    const slot = IS_MINI && (await takeSlot(wanted))
    const conn = new NodeConnection(address, link, silenceS, wanted)
    // A client with the feature `logs` may create a group that spans logs, so others must not name it.
    const features = ["ask", "groups", "tables", "parts", "history", ...(toLeader && !maySpan ? [] : ["logs"])]
    if (IS_MINI && needsSeed()) features.push("seed")
    conn._hello = { versions: [1, 1], client: "lanyinglog-js", features, token: token || undefined, log }
    const welcome = new Promise<Frame>((resolve) => conn._handlers.set(0, resolve))
    try {
      conn._transport = isWeb(address)
        ? openWebSocket(conn, `${address}/ws${toLeader && !log ? "?to=leader" : ""}`, SUBPROTOCOL)
        : await openTcp(conn, address, tls)
      if (!conn.isOpen) conn._transport.close()
    } catch (error) {
      conn.close((error as Error).message)
    }
    if (IS_MINI && slot) {
      slot.conn = conn
      Promise.resolve(conn._transport?.freed).then(() => freeSlot(slot))
    }
    conn.welcome = checked(await welcome, conn.refusal).header
    conn._greetedAt = now()
    if (isWeb(address)) link.noteAnswer(now() - conn._openedAt)
    if (IS_MINI && conn.welcome.seed) setSeed(conn.welcome.seed as string)
    return conn
  }

  get lineage(): Lineage {
    return (this.welcome.eras ?? []) as Lineage
  }

  supports(feature: string): boolean {
    return !!(this.welcome.features as string[] | undefined)?.includes(feature)
  }

  /** The error for `batch`, if it has conditions that the server would not understand. */
  unsupported(batch: Uint8Array): LanyingError | undefined {
    if (!hasConditions(batch) || this.supports("conditions")) return
    const message = `${this.address} does not support conditions: upgrade all nodes and edges`
    return new LanyingError("unsupported_version", message)
  }

  /** Whether a frame is arriving, and slowly. */
  get isTrickling(): boolean {
    return this.isOpen && !!this._meter?.isSlow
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
    this.send(kind, id, header, body)
    return id
  }
  send(kind: number, request: number, header: object, body?: Uint8Array[]): void {
    if (!this.isOpen) return this._handlers.get(request)?.(this._lost)
    const frame = encodeFrame(kind, request, header, body)
    this._carriedBytes += frame.length
    this._unheardBytes += frame.length
    this._sentAt = this._heardAt
    this._transport!.send(frame)
  }
  forget(request: number): void {
    this._handlers.delete(request)
    this._repeatable.delete(request)
  }

  /** Sends a request and returns its single reply. An error reply is thrown. */
  async ask(kind: number, header: object, body?: Uint8Array[]): Promise<Frame> {
    const refusal = (kind === Kind.publish || kind === Kind.transact) && this.unsupported(body![0])
    if (refusal) throw refusal
    let request = 0
    const answer = await new Promise<Frame>((resolve) => {
      request = this.request(kind, header, resolve, body)
    })
    this.forget(request)
    return checked(answer)
  }

  greet(): void {
    this._heardAt = now() // connecting may have taken two round trips
    this.send(Kind.hello, 0, this._hello)
  }

  receive(data: Uint8Array): void {
    this._heardAt = now()
    this._unheardBytes = 0
    try {
      for (const frame of this._reader.read(data)) {
        if (!this.isOpen) return
        if (frame.request === 0 && frame.kind === Kind.error) throw errorOf(frame)
        if (this._repeatable.delete(frame.request) && frame.header.code === "forbidden" && this.dropToken) {
          this.dropToken()
          frame.header.code = "not_leader" // after which every user takes a new connection
        }
        if (frame.kind === Kind.routes) this.onRoutes((this.routesVersion = frame.header.version as number))
        else this._handlers.get(frame.request)?.(frame)
      }
      this._measure(data.length)
    } catch (error) {
      const { code } = error as LanyingError
      if (code === "bad_token") this.refusal = error as LanyingError
      if (!/busy|shutting_down|no_leader|unknown_log/.test(code)) warn(error) // retrying won't fix it
      this.close((error as Error).message)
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
    else if (!this._meter) this._meter = new TransferMeter(this.link.patience > 0)
    else if (this._meter.add(size)) {
      this.link._noteTrickle()
      if (this._expectsLarge) this.close("the link is too slow for large frames")
      else if (this._heardAt - this._sentAt > SEND_INTERVAL_S) this.probe()
    }
  }

  /** Pings the node at once, for example after the machine was asleep. */
  probe(hasResumed?: boolean): void {
    if (!this.welcome) return
    if (IS_MINI && hasResumed) {
      // A phone's sockets often die unnoticed in the background, or with a change of network.
      const askedAt = now()
      const check = () => this._heardAt < askedAt && this.close("silent since the app has resumed")
      const timer = setTimeout(check, 1000 * (RESUME_S + this.link.patience))
      this.ended.then(() => clearTimeout(timer))
    }
    this._askedAt = now()
    this._checksSinceAsked = 0
    this.send(Kind.ping, 0xffffffff, {})
  }

  private _checkLiveness(): void {
    if (!this._wanted()) this.close("timed out")
    const time = now()
    const waiting = this._transport?.bufferedAmount ?? 0
    if (waiting < this._waiting) this._heardAt = time // the node is reading
    this._waiting = waiting
    const isActive = this._isActive
    if (!isActive) this._idleAt = time
    const half = (isActive ? this._activeSilenceS : IDLE_S) / 2
    if (this._askedAt > this._heardAt || !this.welcome) {
      const limit = (this.welcome ? half : 2 * half) + this.link.patience
      if (++this._checksSinceAsked === 2 && isActive && this.welcome)
        for (const other of this.link.suspects) other.probeIfIdle?.()
      // After the program has stood still, one check comes before the answer is read.
      if (this._checksSinceAsked < 2 || time - Math.max(this._askedAt, this._heardAt) < limit) return
      if (this.unconfirmedBytes > PACKET_BYTES) this.link._noteStuckUpload(this._openedAt, this._greetedAt)
      const wasOpen = (this._wasSilent = this.isOpen)
      this.lose(`${this.address} is silent`)
      if (!this.welcome || !wasOpen) return
      this.link.noteSilence(this._openedAt, this.address)
      this.link.suspectAll(2 * half)
    } else if (time - Math.max(this._heardAt, isActive ? this._idleAt : 0) >= half) this.probe()
  }

  probeIfIdle(): void {
    if (!this._isActive && this._askedAt <= this._heardAt) this.probe()
  }
  closeIfQuiet(silentS: number): void {
    if (!this._isActive && now() - this._heardAt > silentS) this.close()
  }

  private get _activeSilenceS(): number {
    if (!this.welcome || !isWeb(this.address)) return this._silenceS
    const uploadS = Math.max(this.unconfirmedBytes, this._unheardBytes) / SLOW_BYTES_S // a ping waits behind it
    return Math.min(SILENCE_S.web + 2 * (this.link._answeredInS + uploadS), SILENCE_S.webMax)
  }

  private get _isActive(): boolean {
    return this.isReplyDue() || this._heardAt < this.activeUntil
  }

  /** Like `close`, when the network or the node has failed. */
  lose(why?: string): void {
    if (this.isOpen && (this._meter || this.unconfirmedBytes > PACKET_BYTES)) this.link._noteBreak(this._openedAt)
    this.close(why || "closed or refused")
  }

  close(why = ""): void {
    if (!this.isOpen) return
    this.isOpen = false
    clearInterval(this._timer)
    this.link.suspects.delete(this)
    this._transport?.close()
    const message = why && `${this.address}: ${why}`
    this._lost = { kind: Kind.error, header: { code: "unavailable", message } } as unknown as Frame
    this._resolveEnded(message)
    for (const answer of this._handlers.values()) answer(this._lost)
  }
}
/** The silence timeout while no reply is due. */
const IDLE_S = 30

/** Returns `frame`, or throws if it is an error: `cause`, or else that error. */
export function checked(frame: Frame, cause?: LanyingError): Frame {
  if (frame.kind === Kind.error) throw cause ?? errorOf(frame)
  return frame
}
