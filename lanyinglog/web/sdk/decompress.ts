/**
 * Decompresses runs. Producers choose the codec and nodes never transcode, so readers must support all of them.
 *
 * Browsers offer neither lz4 nor zstd to scripts. This decodes an lz4 block (`unlz4`) and a zstd frame (`unzstd`, RFC
 * 8878), without dictionaries or checksums: a run has its own CRC32C. Damaged data throws, or gives a wrong length.
 */

import { viewOf, lastOf } from "./codec.js"
import { damaged } from "./errors.js"

function little(data: Uint8Array, at: number, count: number): number {
  let found = 0
  while (count-- > 0) found = 256 * found + data[at + count]
  return found
}

/** Copies `length` bytes of `data`, and returns their end in `out`. A loop is faster for the usual short copies. */
function copy(data: Uint8Array, from: number, length: number, out: Uint8Array, to: number): number {
  const end = to + length
  if (from + length > data.length || end > out.length) throw damaged()
  if (length > 64) out.set(data.subarray(from, from + length), to)
  else while (to < end) out[to++] = data[from++]
  return end
}

/** Copies a match of `length` bytes from `back` bytes before `to`. An overlapping match repeats. */
function repeat(out: Uint8Array, to: number, back: number, length: number): number {
  const end = to + length
  if (back < 1 || back > to || end > out.length) throw damaged()
  if (length > 64 && back >= length) out.copyWithin(to, to - back, end - back)
  else for (; to < end; to++) out[to] = out[to - back]
  return end
}

export function unlz4(data: Uint8Array, size: number): Uint8Array {
  if (size > 255 * data.length) throw damaged() // lz4's highest ratio, which bounds the allocation
  const out = new Uint8Array(size)
  let [from, to] = [0, 0]
  const longer = (length: number) => {
    if (length < 15) return length
    for (let more = 255; more === 255; length += more) {
      if (from >= data.length) throw damaged()
      more = data[from++]
    }
    return length
  }
  while (from < data.length) {
    const token = data[from++]
    const literals = longer(token >> 4)
    to = copy(data, from, literals, out, to)
    from += literals
    if (from === data.length) break
    const back = little(data, from, 2)
    from += 2
    to = repeat(out, to, back, longer(token & 15) + 4)
  }
  return out.subarray(0, to)
}

// --------------------------------------------------------------------------------------------------------------- zstd
/** A bit stream that is read from its end. Before its beginning there are zeros. */
class Bits {
  /** Bits that are left. Below 0, more were read than there are. */
  left: number
  private readonly _view: DataView

  constructor(data: Uint8Array) {
    const last = lastOf(data)
    if (!last) throw damaged()
    const padded = new Uint8Array(data.length + 8) // four bytes of zeros at both ends
    padded.set(data, 4)
    this._view = viewOf(padded)
    this.left = 8 * data.length - 8 + (31 - Math.clz32(last))
  }

  /** Peeks at the next `count` bits, up to 25. */
  look(count: number): number {
    const index = this.left - count + 32
    if (index < 0) throw damaged()
    return (this._view.getUint32(index >> 3, true) >>> (index & 7)) & ((1 << count) - 1)
  }

  read(count: number): number {
    if (count > 16) return this.read(count - 16) * 65536 + this.read(16)
    const found = this.look(count)
    this.left -= count
    return found
  }
}

/** An FSE table: each state's symbol, and how to find the next state. */
class Fse {
  readonly symbols: Uint8Array
  readonly counts: Uint8Array
  readonly bases: Uint16Array

  constructor(
    /** Each symbol's frequency out of 2^log; -1 means less than 1. */
    shares: number[],
    readonly log: number,
  ) {
    const size = 1 << log
    this.symbols = new Uint8Array(size)
    this.counts = new Uint8Array(size)
    this.bases = new Uint16Array(size)
    let high = size
    shares.forEach((share, symbol) => {
      if (share < 0) this.symbols[--high] = symbol
    })
    const step = (size >> 1) + (size >> 3) + 3
    let index = 0
    shares.forEach((share, symbol) => {
      for (; share > 0; share--) {
        this.symbols[index] = symbol
        do index = (index + step) & (size - 1)
        while (index >= high)
      }
    })
    const next = shares.map(Math.abs)
    for (let state = 0; state < size; state++) {
      const number = next[this.symbols[state]]++
      this.counts[state] = log - (31 - Math.clz32(number))
      this.bases[state] = (number << this.counts[state]) - size
    }
  }

  /** Decodes the table that is described at `at`. Returns it, and where the description ends. */
  static read(data: Uint8Array, at: number, logMax: number): [Fse, number] {
    let index = 8 * at
    const bits = (count: number) => {
      const kind = little(data, index >> 3, 3) >> (index & 7)
      index += count
      return kind & ((1 << count) - 1)
    }
    const log = bits(4) + 5
    if (log > logMax) throw damaged()
    const shares: number[] = []
    let left = 1 << log
    while (left > 0 && shares.length < 256) {
      const count = 32 - Math.clz32(left + 1)
      const short = (1 << count) - 2 - left // so many values need a bit less
      let value = bits(count)
      const low = value & ((1 << (count - 1)) - 1)
      if (low < short) {
        value = low
        index--
      } else if (value > low) value -= short
      const share = value - 1
      left -= Math.abs(share)
      shares.push(share)
      if (share === 0)
        for (let zeros = 3; zeros === 3;) {
          zeros = bits(2)
          for (let zero = 0; zero < zeros; zero++) shares.push(0)
        }
    }
    if (left !== 0 || index > 8 * data.length) throw damaged()
    return [new Fse(shares, log), (index + 7) >> 3]
  }
}

/** Reads symbols by a table, from some of the bits. */
class States {
  private _state: number

  constructor(
    private readonly _table: Fse,
    private readonly _bits: Bits,
  ) {
    this._state = _bits.read(_table.log)
  }

  get symbol(): number {
    return this._table.symbols[this._state]
  }

  go(): void {
    this._state = this._table.bases[this._state] + this._bits.read(this._table.counts[this._state])
  }
}

/** A Huffman table: the symbol and code length for the next bits. */
interface Huffman {
  log: number
  symbols: Uint8Array
  counts: Uint8Array
}

function readHuffman(data: Uint8Array): [Huffman, number] {
  const weights: number[] = []
  let end = 1 + data[0]
  if (data[0] < 128) {
    const [table, at] = Fse.read(data.subarray(0, end), 1, 6)
    const bits = new Bits(data.subarray(at, end))
    let [current, other] = [new States(table, bits), new States(table, bits)]
    while (bits.left >= 0 && weights.length < 255) {
      weights.push(current.symbol)
      current.go()
      ;[current, other] = [other, current]
    }
    weights.push(current.symbol)
  } else {
    const count = data[0] - 127
    end = 1 + ((count + 1) >> 1)
    for (let index = 0; index < count; index++) weights.push((data[1 + (index >> 1)] >> (index & 1 ? 0 : 4)) & 15)
  }
  const sum = weights.reduce((all, weight) => all + ((1 << weight) >> 1), 0)
  const log = 32 - Math.clz32(sum)
  weights.push(32 - Math.clz32((1 << log) - sum)) // the last one is what is missing
  if (log > 11 || weights.length > 256) throw damaged()
  const found = { log, symbols: new Uint8Array(1 << log), counts: new Uint8Array(1 << log) }
  let at = 0
  for (let weight = 1; weight <= log; weight++)
    weights.forEach((symbolWeight, symbol) => {
      if (symbolWeight !== weight) return
      const stop = at + (1 << (weight - 1))
      found.symbols.fill(symbol, at, stop)
      found.counts.fill(log + 1 - weight, at, stop)
      at = stop
    })
  return [found, end]
}

function unhuffman({ log, symbols, counts }: Huffman, data: Uint8Array, out: Uint8Array): void {
  const bits = new Bits(data)
  for (let at = 0; at < out.length; at++) {
    const next = bits.look(log)
    out[at] = symbols[next]
    bits.left -= counts[next]
  }
  if (bits.left !== 0) throw damaged()
}

/**
 * Builds the number of extra bits and the base of each length code. A code's base is where the range of the one before
 * it ends.
 */
const extras = (plain: number, more: number[], first: number) => {
  const bits = [...new Array<number>(plain).fill(0), ...more]
  let base = first
  return { bits, bases: bits.map((count) => (base += 1 << count) - (1 << count)) }
}
const LITERALS = extras(16, [1, 1, 1, 1, 2, 2, 3, 3, 4, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16], 0)
const MATCHES = extras(32, [1, 1, 1, 1, 2, 2, 3, 3, 4, 4, 5, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16], 3)
const shares = (text: string) => Array.from(text, (digit) => (digit === "-" ? -1 : Number(digit)))
/** For literal lengths, offsets and match lengths: the largest table, and the predefined one. */
const USUAL: [number, Fse][] = [
  [9, new Fse(shares(`43${"2".repeat(11)}111${"2".repeat(9)}3211111----`), 6)],
  [8, new Fse(shares(`111111222${"1".repeat(15)}-----`), 5)],
  [9, new Fse(shares(`143222222${"1".repeat(37)}-------`), 6)],
]

export function unzstd(data: Uint8Array, size: number): Uint8Array {
  const flags = data[4]
  if (little(data, 0, 4) !== 0xfd2fb528 || flags & 3) throw damaged()
  const single = (flags >> 5) & 1
  let from = 5 + (single ? 0 : 1) + (flags >> 6 ? 1 << (flags >> 6) : single)
  // A 128 KiB block takes at least four bytes, which bounds the allocation.
  if (size > data.length * 32_768) throw damaged()
  const out = new Uint8Array(size)
  let to = 0
  let huffman: Huffman | undefined
  const tables = USUAL.map(([, table]) => table)
  const last = [1, 4, 8] // offsets

  const compressed = (block: Uint8Array) => {
    // Literals
    const kind = block[0] & 3
    const form = (block[0] >> 2) & 3
    let at: number
    let literals: Uint8Array
    if (kind < 2) {
      const heads = [1, 2, 1, 3][form]
      const length = little(block, 0, heads) >> (heads > 1 ? 4 : 3)
      at = heads + (kind ? 1 : length)
      literals = kind ? new Uint8Array(length).fill(block[heads]) : block.subarray(heads, at)
    } else {
      const width = [10, 10, 14, 18][form]
      const heads = (width + 2) >> 2
      const head = little(block, 0, heads)
      const length = Math.floor(head / 16) % 2 ** width
      const packed = Math.floor(head / 2 ** (4 + width)) % 2 ** width
      at = heads + packed
      let streams = block.subarray(heads, at)
      if (kind === 2) {
        const [table, end] = readHuffman(streams)
        huffman = table
        streams = streams.subarray(end)
      }
      if (!huffman) throw damaged()
      literals = new Uint8Array(length)
      if (form === 0) unhuffman(huffman, streams, literals)
      else {
        const quarter = (length + 3) >> 2
        let begin = 6
        for (let index = 0; index < 4; index++) {
          const end = index === 3 ? streams.length : begin + little(streams, 2 * index, 2)
          unhuffman(huffman, streams.subarray(begin, end), literals.subarray(index * quarter, (index + 1) * quarter))
          begin = end
        }
      }
    }
    // Sequences: literals, then a match
    let count = block[at++]
    if (count === 255) {
      count = little(block, at, 2) + 0x7f00
      at += 2
    } else if (count > 127) count = ((count - 128) << 8) + block[at++]
    let taken = 0
    if (count > 0) {
      const modes = block[at++]
      USUAL.forEach(([logMax, usual], index) => {
        const mode = (modes >> (6 - 2 * index)) & 3
        if (mode === 0) tables[index] = usual
        else if (mode === 1) tables[index] = new Fse([...new Array<number>(block[at++]).fill(0), 1], 0)
        else if (mode === 2) [tables[index], at] = Fse.read(block, at, logMax)
      })
      const bits = new Bits(block.subarray(at))
      const [lengths, offsets, matches] = tables.map((table) => new States(table, bits))
      for (let left = count; left > 0; left--) {
        const offset = (1 << offsets.symbol) + bits.read(offsets.symbol)
        const match = MATCHES.bases[matches.symbol] + bits.read(MATCHES.bits[matches.symbol])
        const length = LITERALS.bases[lengths.symbol] + bits.read(LITERALS.bits[lengths.symbol])
        if (left > 1) {
          lengths.go()
          matches.go()
          offsets.go()
        }
        const old = offset > 3 ? 3 : offset - (length ? 1 : 0)
        if (old > 0) {
          const back = offset > 3 ? offset - 3 : old < 3 ? last[old] : last[0] - 1
          if (old > 1) last[2] = last[1]
          last[1] = last[0]
          last[0] = back
        }
        to = repeat(out, copy(literals, taken, length, out, to), last[0], match)
        taken += length
      }
    }
    to = copy(literals, taken, literals.length - taken, out, to)
  }

  for (let end = 0; !end;) {
    if (from + 3 > data.length) throw damaged()
    const head = little(data, from, 3)
    const length = head >> 3
    from += 3
    end = head & 1
    if (((head >> 1) & 3) === 1) {
      if (to + length > size) throw damaged()
      out.fill(data[from++], to, (to += length))
    } else {
      const block = data.subarray(from, (from += length))
      if (block.length < length) throw damaged()
      if ((head >> 1) & 2) compressed(block)
      else to = copy(block, 0, length, out, to)
    }
  }
  return out.subarray(0, to)
}
