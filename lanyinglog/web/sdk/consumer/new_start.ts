/**
 * Chooses where a subscription at `new` begins, so that it gets what its own client publishes after `subscribe`.
 *
 * The leader may store such a message before it answers the request for its newest seq. No publish waits for that
 * answer. Instead, the subscription begins at the client's first matching message if that is earlier. All that follows
 * this message was stored after `subscribe` too.
 */
import type { Draft } from "../batch.js"
import { whileWanted } from "../network/pool.js"
import type { Ack } from "../producer/publisher.js"
import { type Routes, uncovered } from "../routes.js"

export class NewStart {
  /** By log, the lowest seq that is known to be newer than the subscription. */
  readonly _seqs = new Map<string, number>()
  /** The matching writes that are under way, each with one of its topics. The send buffer limits their number. */
  private readonly _writes = new Map<Promise<unknown>, string>()

  constructor(private readonly _filters: string[]) {}

  _noteSeq(log: string, seq: number): void {
    this._seqs.set(log, Math.min(seq, this._seqs.get(log) ?? seq))
  }

  /** Notes a write of the client that has just begun. */
  _noteWrite(drafts: Draft[], stored: Promise<Ack[] | null>): void {
    const topics = [...new Set(drafts.map(({ topic }) => topic))]
    if (uncovered(topics, this._filters).length === topics.length) return
    const noted: Promise<unknown> = stored
      .then((acks) => acks && this._noteSeq(acks[0].log, acks[0].seq))
      .catch(() => {}) // its caller gets the error
      .then(() => this._writes.delete(noted))
    this._writes.set(noted, topics[0])
  }

  /**
   * Returns the seq at which to begin in `log`, whose leader has just named its `lastSeq`. It waits for the writes that
   * may precede that seq, and throws `unavailable` if `wanted` turns false first.
   */
  async _seqIn(log: string, lastSeq: number, routes: Routes, wanted: () => boolean): Promise<number> {
    this._noteSeq(log, lastSeq + 1)
    const writes = [...this._writes].filter(([, topic]) => routes.logOf(topic) === log)
    if (writes.length) await whileWanted(Promise.all(writes.map(([noted]) => noted)), wanted)
    return this._seqs.get(log)!
  }
}
