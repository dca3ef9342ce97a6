/**
 * Finds out whether a transaction was committed, when its reply is lost and the worker no longer holds its jobs.
 * A port of `client/consumer/commit_inquiry.py`.
 */
import { type Fields, type Frame, unpack } from "../codec.js"
import type { Attempt } from "../conditions.js"
import { LanyingError, outcomeUnknown } from "../errors.js"
import { Kind } from "../network/connection.js"
import type { Servers } from "../network/discovery.js"
import { randomBytes } from "../platform/platform.js"
import { type Ack, acksOf } from "../producer/publisher.js"

/** An attempt without a definite reply, and how many messages of other transactions precede ours in it. */
export type Undecided = [attempt: Attempt, offset: number]

/** A new attempt. It takes its id from `free` if it can, because the log has a row for each id. */
export function newAttempt(free: Attempt[]): Attempt {
  const [id, last] = free.pop() ?? [randomBytes(16), 0]
  return [id, last + 1]
}

/**
 * Resolves to the acks of the transaction of the job `seq`, which has `count` messages. Otherwise it resolves to the
 * error `lost` if it is never committed, or `outcome_unknown` if nobody can tell.
 */
export async function outcomeOf(
  undecided: Undecided[],
  { group, seq, count }: { group: string; seq: number; count: number },
  servers: Servers,
  timeout: number,
): Promise<Ack[] | LanyingError> {
  let error = new LanyingError("lost", `message ${seq} is no longer assigned to this worker`)
  const unknown = outcomeUnknown(`the transaction of message ${seq} may be committed`)
  for (const [[bytes, number], offset] of undecided) {
    const id = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("")
    const header = { verb: "transaction_resolve", arguments: { group, id, number, seq } }
    const reply = await servers.ask(Kind.ask, header, timeout).catch(() => null)
    if (!reply) return unknown
    const answer = unpack(reply.body!) as Fields
    if (answer.outcome === "committed") {
      const stored: Fields = { ...answer, count: offset + count, duplicate: false }
      return acksOf({ header: stored } as Frame, servers.log).slice(offset)
    }
    if (answer.outcome !== "aborted") error = unknown
  }
  return error
}
