/** SHA-256 (FIPS 180-4), for short inputs, and for apps and pages from plain HTTP, which have no `crypto.subtle`. */
const PRIMES: number[] = []
for (let number = 2; PRIMES.length < 64; number++) if (PRIMES.every((prime) => number % prime)) PRIMES.push(number)
/**
 * Returns the first 32 bits of the fraction of `root`, which is how the constants are defined. A double has 18 bits to
 * spare for that.
 */
const fraction = (root: number) => ((root % 1) * 2 ** 32) | 0
const INITIAL = PRIMES.slice(0, 8).map(Math.sqrt).map(fraction)
const ROUND = PRIMES.map(Math.cbrt).map(fraction)

const rotate = (word: number, bits: number) => (word >>> bits) | (word << (32 - bits))

export function digest(data: Uint8Array): Uint8Array {
  const padded = new Uint8Array(64 * Math.ceil((data.length + 9) / 64))
  const view = new DataView(padded.buffer)
  padded.set(data)
  padded[data.length] = 0x80
  view.setBigUint64(padded.length - 8, BigInt(8 * data.length))
  const words = new Int32Array(64)
  let state = INITIAL
  for (let block = 0; block < padded.length; block += 64) {
    for (let at = 0; at < 16; at++) words[at] = view.getInt32(block + 4 * at)
    for (let at = 16; at < 64; at++) {
      const far = words[at - 15]
      const near = words[at - 2]
      words[at] = words[at - 16] + (rotate(far, 7) ^ rotate(far, 18) ^ (far >>> 3))
      words[at] += words[at - 7] + (rotate(near, 17) ^ rotate(near, 19) ^ (near >>> 10))
    }
    state = compress(state, words)
  }
  state.forEach((word, at) => view.setInt32(4 * at, word))
  return padded.slice(0, 32)
}

function compress(state: number[], words: Int32Array): number[] {
  let [a, b, c, d, e, f, g, h] = state
  for (let at = 0; at < 64; at++) {
    const first = h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) + ROUND[at] + words[at]
    const second = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c))
    h = g
    g = f
    f = e
    e = (d + first) | 0
    d = c
    c = b
    b = a
    a = (first + second) | 0
  }
  return [a, b, c, d, e, f, g, h].map((word, at) => (word + state[at]) | 0)
}
