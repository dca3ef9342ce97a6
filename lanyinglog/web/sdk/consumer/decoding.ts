/** Decodes and encodes the bodies of a worker's frames: deliveries, acks and ranges of seqs. */
import { type Frame, crc32c, pack, unpack, viewOf } from "../codec.js"
import { damaged } from "../errors.js"

/** The outcome of one message. A delay of null means the group's backoff. */
export type JobAck = [kind: number, seq: number, delayMs: number | null, reason: string, trace?: string]
export type Ranges = [start: number, stop: number][]
export interface DeliveredRun {
  seqs: number[]
  firstSeq: number
  timestamp: bigint
  deliveries: number
  /**
   * How many attempts have failed, for each of `seqs`. It is empty unless this is a redelivery and the leader tells.
   */
  failures: number[]
  run: Uint8Array
}

export const has = (ranges: Ranges, seq: number) => ranges.some(([start, stop]) => start <= seq && seq < stop)
export const ascending = (seqs: Iterable<number>) => [...new Set(seqs)].sort((left, right) => left - right)

/** Decodes delta-encoded ranges of seqs. */
export function readRanges(body: Uint8Array): Ranges {
  const ranges: Ranges = []
  let last = 0
  if (body.length) {
    const flat = unpack(body) as number[]
    for (let at = 0; at < flat.length; at += 2) ranges.push([(last += flat[at]), (last += flat[at + 1])])
  }
  return ranges
}
export function flatRanges(seqs: number[]): number[] {
  const flat: number[] = []
  let last = 0
  for (const seq of seqs) {
    if (flat.length && seq === last) flat[flat.length - 1]++
    else flat.push(seq - last, 1)
    last = seq + 1
  }
  return flat
}
export const packRanges = (seqs: number[]) => (seqs.length ? pack(flatRanges(seqs)) : new Uint8Array())

export function readDeliver({ header, body }: Frame): DeliveredRun[] {
  const view = viewOf(body)
  const runs: DeliveredRun[] = []
  const failures = [...((header.failures ?? []) as number[])]
  let heads = 0
  for (let at = 0; at < body.length;) {
    const firstSeq = Number(view.getBigUint64(at, true))
    const runAt = at + 24 + 8 * view.getUint16(at + 22, true)
    const end = runAt + view.getUint32(at + 16, true)
    const seqs: number[] = []
    for (let pair = at + 24; pair < runAt; pair += 8)
      for (let index = 0; index < view.getUint32(pair + 4, true) && index < 65_536; index++)
        seqs.push(firstSeq + view.getUint32(pair, true) + index)
    heads = crc32c(body.subarray(at, runAt), heads)
    const deliveries = view.getUint16(at + 20, true)
    runs.push({
      seqs,
      firstSeq,
      timestamp: view.getBigUint64(at + 8, true),
      deliveries,
      failures: deliveries > 1 ? failures.splice(0, seqs.length) : [],
      run: body.subarray(runAt, end),
    })
    at = end
  }
  if (heads !== header.crc) throw damaged()
  return runs
}

export function encodeAcks(acks: JobAck[]): Uint8Array {
  const body = new Uint8Array(21 * acks.length)
  const view = viewOf(body)
  acks.forEach(([kind, seq, delayMs], index) => {
    body[21 * index] = kind
    view.setBigUint64(21 * index + 1, BigInt(seq), true)
    view.setUint32(21 * index + 9, 1, true)
    view.setBigInt64(21 * index + 13, BigInt(delayMs ?? -1), true)
  })
  return body
}
