/**
 * Adapts publishing to a slow link, on one connection: probes before the first large batch, and sends a batch that is
 * large all the same in parts. A port of `client/producer/uploads.py`, which explains why.
 */
import { type Frame, crc32c } from "../codec.js"
import { Kind, type NodeConnection, PACKET_BYTES } from "../network/connection.js"
import { FRAME_BYTES, MEMORY_S, SLOW_BYTES_S, TransferMeter, now } from "../network/link.js"
import { randomBytes } from "../platform/platform.js"

/** The most bytes that are sent at once without a probe. */
const LARGE_BYTES = 32 << 10
const PROBE_PINGS = 6
/**
 * How long a probe may take. One that takes longer, although its replies did not trickle, is repeated one ping at a
 * time.
 */
const PROBE_S_MAX = 1
/** How many small batches or parts may be in flight on a slow link. */
export const SLOW_WINDOW = 3

export class PacedUploads {
  /** Whether it is probing or sending parts. Nothing else may be sent then. */
  _isSending = false
  private _probedAt = -Infinity
  private _inFlight = 0
  /** Measures the rate of replies. It exists while frames queue up, so that replies come at the rate of the link. */
  private _meter: TransferMeter | undefined

  /** Paces the uploads to `_log` on `_conn`. `_onFree` is called when `_isSending` turns false. */
  constructor(
    private readonly _conn: NodeConnection,
    private readonly _log: string,
    private readonly _onFree: () => void,
  ) {}

  /** Begins a probe if `queuedBytes` need one, and returns whether it did. */
  probes(queuedBytes: number): boolean {
    if (queuedBytes <= LARGE_BYTES || now() - this._probedAt < MEMORY_S || this._conn.link._wantsSmallFrames)
      return false
    this._probedAt = now()
    void this._alone(this._probe())
    return true
  }

  private async _probe(): Promise<void> {
    const { link } = this._conn
    const padded = { padding: randomBytes(PACKET_BYTES) }
    await Promise.all(Array.from({ length: PROBE_PINGS }, () => this._ask(Kind.ping, padded)))
    if (link._wantsSmallFrames || now() - this._probedAt <= PROBE_S_MAX) return
    // Where both directions share the link, as on a radio, all replies come together after the last ping.
    const roundTripS = await this._timePing({})
    const meter = new TransferMeter()
    while (!meter.isSlow) {
      const paddingS = (await this._timePing(padded)) - roundTripS
      if (PACKET_BYTES >= SLOW_BYTES_S * paddingS) return
      meter.add(PACKET_BYTES, paddingS)
    }
    link._noteTrickle(meter)
  }

  private async _timePing(header: object): Promise<number> {
    const sentAt = now()
    await this._ask(Kind.ping, header)
    return now() - sentAt
  }

  /** Publishes `batch`, and passes its reply or error frame to `answer`. */
  send(batch: Uint8Array, answer: (frame: Frame) => void): void {
    const conn = this._conn
    if (batch.length > 2 * FRAME_BYTES && conn.link._wantsSmallFrames)
      void this._alone(this._sendInParts(batch).then(answer))
    else this._request(Kind.publish, { log: this._log }, answer, batch)
  }

  private async _sendInParts(batch: Uint8Array): Promise<Frame> {
    const header = { log: this._log, upload: batch.subarray(4, 36).join(), total: batch.length }
    const sendPart = (offset: number, size: number) => {
      const part = batch.subarray(offset, offset + size)
      return this._ask(Kind.publishPart, { ...header, offset, crc: crc32c(part) }, part)
    }
    const replies = [sendPart(0, 0)]
    for (let sent = 0, confirmed = 0; ;) {
      const reply = await replies.shift()!
      if (reply.kind !== Kind.partReceived) return reply
      const offset = reply.header.offset as number
      if (offset < confirmed) this._conn.close("the parts of a batch were dropped")
      confirmed = offset + 1 // each further reply must show more
      sent = Math.max(sent, offset)
      for (; !replies.length || (replies.length < SLOW_WINDOW && sent < batch.length); sent += FRAME_BYTES)
        replies.push(sendPart(sent, FRAME_BYTES))
    }
  }

  private async _alone(task: Promise<unknown>): Promise<void> {
    this._isSending = true
    await task
    this._isSending = false
    this._onFree()
  }

  private _ask(kind: number, header: object, body?: Uint8Array): Promise<Frame> {
    return new Promise((resolve) => this._request(kind, header, resolve, body))
  }

  private _request(kind: number, header: object, answer: (frame: Frame) => void, body?: Uint8Array): void {
    const conn = this._conn
    const size = body?.length ?? PACKET_BYTES
    const isMetered = size >= PACKET_BYTES && (kind === Kind.ping || conn.link._wantsSmallFrames)
    const onReply = (frame: Frame) => {
      conn.forget(frame.request)
      conn._unconfirmedBytes -= size
      if (isMetered && this._meter?.add(size)) conn.link._noteTrickle(this._meter)
      this._meter = --this._inFlight && isMetered ? (this._meter ?? new TransferMeter()) : undefined
      answer(frame)
    }
    this._inFlight++
    conn._unconfirmedBytes += size
    conn.request(kind, header, onReply, body && [body])
  }
}
