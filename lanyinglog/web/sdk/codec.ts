/**
 * Encodes and decodes bytes: CRC32C, msgpack for small control values, and frames (docs/protocol.md).
 *
 * Integers above 2^53 are bigints. All others are numbers.
 */
import { badRequest, damaged, protocolError } from "./errors.js"
import { toBytes, toText } from "./platform/platform.js"

export type Value = null | boolean | number | bigint | string | Uint8Array | Value[] | Fields
export interface Fields {
  [name: string]: Value
}

export { toBytes, toText }
/** Returns the last item of `list`. Some apps' engines lack `at`. */
export const lastOf = <T>(list: ArrayLike<T>): T | undefined => list[list.length - 1]
export const viewOf = (data: Uint8Array) => new DataView(data.buffer, data.byteOffset, data.byteLength)

export function join(parts: Uint8Array[]): Uint8Array {
  if (parts.length === 1) return parts[0]
  const whole = new Uint8Array(parts.reduce((size, part) => size + part.length, 0))
  let at = 0
  for (const part of parts) {
    whole.set(part, at)
    at += part.length
  }
  return whole
}

// Four tables, so that four bytes are looked up at a time.
const TABLES = new Int32Array(4 * 256)
for (let byte = 0; byte < 256; byte++) {
  let crc = byte
  for (let bit = 0; bit < 8; bit++) crc = crc & 1 ? (crc >>> 1) ^ 0x82f63b78 : crc >>> 1
  TABLES[byte] = crc
}
for (let at = 256; at < TABLES.length; at++) TABLES[at] = (TABLES[at - 256] >>> 8) ^ TABLES[TABLES[at - 256] & 255]

/** The CRC32C of `data`, continuing from the CRC `before`. */
export function crc32c(data: Uint8Array, before = 0): number {
  const view = viewOf(data)
  const end = data.length
  let crc = ~before
  let at = 0
  for (; at + 4 <= end; at += 4) {
    crc ^= view.getUint32(at, true)
    crc =
      TABLES[768 + (crc & 255)] ^
      TABLES[512 + ((crc >>> 8) & 255)] ^
      TABLES[256 + ((crc >>> 16) & 255)] ^
      TABLES[crc >>> 24]
  }
  for (; at < end; at++) crc = (crc >>> 8) ^ TABLES[(crc ^ data[at]) & 255]
  return ~crc >>> 0
}

/** Encodes msgpack. Lengths and numbers that exceed the one-byte form use the widest form. */
export function pack(value: unknown): Uint8Array {
  const parts: Uint8Array[] = []
  const head = (length: number, short: number, shortMax: number, wide: number, data?: Uint8Array) => {
    const bytes = new Uint8Array(length < shortMax ? 1 : 5)
    bytes[0] = length < shortMax ? short | length : wide
    if (length >= shortMax) viewOf(bytes).setUint32(1, length)
    parts.push(bytes)
    if (data) parts.push(data)
  }
  const add = (item: any): void => {
    if (item == null || typeof item === "boolean") head(item == null ? 0 : item ? 3 : 2, 0xc0, 4, 0)
    else if (typeof item === "string") {
      const text = toBytes(item)
      head(text.length, 0xa0, 32, 0xdb, text)
    } else if (item instanceof Uint8Array) head(item.length, 0, 0, 0xc6, item)
    else if (Array.isArray(item)) {
      head(item.length, 0x90, 16, 0xdd)
      item.forEach(add)
    } else if (typeof item === "object") {
      const pairs = Object.entries(item).filter(([, value]) => value !== undefined)
      head(pairs.length, 0x80, 16, 0xdf)
      pairs.flat().forEach(add)
    } else if (/\D/.test(item) || item >= 2 ** 63)
      throw badRequest(`a number must be whole, from 0 to 2^63, not ${item}`)
    else if (item < 128) head(Number(item), 0, 128, 0)
    else {
      const bytes = new Uint8Array(9)
      bytes[0] = 0xcf
      viewOf(bytes).setBigUint64(1, BigInt(item))
      parts.push(bytes)
    }
  }
  add(value)
  return join(parts)
}

export function unpack(data: Uint8Array): Value {
  const view = viewOf(data)
  let at = 0
  /** Reads the next unsigned number, which has 2^log bytes. */
  const number = (log: number): number => {
    const from = at
    at += 1 << log
    if (log === 3) {
      const wide = view.getBigUint64(from)
      return (wide >= 2 ** 53 ? wide : Number(wide)) as number
    }
    return log === 0 ? view.getUint8(from) : log === 1 ? view.getUint16(from) : view.getUint32(from)
  }
  const bytes = (size: number): Uint8Array => {
    at += size
    if (at > data.length) throw damaged()
    return data.subarray(at - size, at)
  }
  /** Reads `count` items by calling `next`. It allocates as it decodes, because the announced length is untrusted. */
  const list = <T>(count: number, next: () => T): T[] => {
    const found: T[] = []
    while (count-- > 0) found.push(next())
    return found
  }
  const map = (count: number): Fields => {
    const found = Object.fromEntries(list(count, () => [take(), take()]))
    if (Object.keys(found).length < count) throw damaged() // the same key twice
    return found
  }
  const take = (): Value => {
    const kind = number(0)
    if (kind < 0x80) return kind
    if (kind < 0x90) return map(kind & 15)
    if (kind < 0xa0) return list(kind & 15, take)
    if (kind < 0xc0) return toText(bytes(kind & 31))
    if (kind > 0xdf) return kind - 256
    if (kind > 0xdd) return map(number(kind - 0xdd))
    if (kind > 0xdb) return list(number(kind - 0xdb), take)
    if (kind > 0xd8) return toText(bytes(number(kind - 0xd9)))
    if (kind > 0xd3) throw damaged()
    if (kind > 0xcf) {
      const found = number(kind - 0xd0)
      const size = 2 ** (8 << (kind - 0xd0))
      return found < size / 2 ? found : Number(found) - size
    }
    if (kind > 0xcb) return number(kind - 0xcc)
    if (kind > 0xca) {
      at += 8
      return view.getFloat64(at - 8)
    }
    if (kind > 0xc6) throw damaged()
    if (kind > 0xc3) return bytes(number(kind - 0xc4)).slice()
    return kind === 0xc0 ? null : kind === 0xc3
  }
  const value = take()
  if (at !== data.length) throw damaged()
  return value
}

export const HEAD_BYTES = 16
export const FRAME_BYTES_MAX = 1_114_127

export interface Frame {
  kind: number
  request: number
  header: Fields
  body: Uint8Array
}

export function encodeFrame(kind: number, request: number, header: object, body: Uint8Array[] = []): Uint8Array {
  const packed = pack(header)
  const frame = join([new Uint8Array(HEAD_BYTES), packed, ...body])
  const view = viewOf(frame)
  view.setUint32(0, frame.length - 4, true)
  frame[4] = kind
  view.setUint16(6, packed.length, true)
  view.setUint32(8, request, true)
  view.setUint32(12, crc32c(packed, crc32c(frame.subarray(0, 12))), true)
  return frame
}

/** Decodes frames from a stream cut at any point. It buffers at most one frame and one read. */
export class FrameReader {
  private _chunks: Uint8Array[] = []
  private _size = 0
  private _needed = 4

  get isInsideFrame(): boolean {
    return this._size > 0
  }

  *read(data: Uint8Array): Generator<Frame> {
    this._chunks.push(data)
    this._size += data.length
    while (this._size >= this._needed) {
      const whole = join(this._chunks)
      this._chunks = [whole]
      const view = viewOf(whole)
      const size = view.getUint32(0, true) + 4
      if (size < HEAD_BYTES || size > FRAME_BYTES_MAX) throw damaged()
      this._needed = size
      if (whole.length < size) return
      const bodyAt = HEAD_BYTES + view.getUint16(6, true)
      const packed = whole.subarray(HEAD_BYTES, bodyAt)
      if (bodyAt > size || whole[5] || crc32c(packed, crc32c(whole.subarray(0, 12))) !== view.getUint32(12, true))
        throw damaged()
      const header = unpack(packed) as Fields
      if (Object.keys(header).some((name) => name[0] === "!")) throw protocolError("a frame needs a newer client")
      this._chunks = whole.length > size ? [whole.subarray(size)] : []
      this._size -= size
      this._needed = 4
      yield { kind: whole[4], request: view.getUint32(8, true), header, body: whole.subarray(bodyAt, size) }
    }
  }
}
