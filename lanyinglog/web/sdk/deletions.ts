/** The message that deletes an earlier message. It follows format/deletions.py, which explains it. */
import { type Draft, draftOf } from "./batch.js"
import { toBytes } from "./codec.js"
import { LanyingError, badRequest, described } from "./errors.js"
import { DELETED_PREFIX } from "./routes.js"

const RESERVED = /^\$(dead|sys|table|push|mqtt)(\.|$)/

/** Validates the deletion of the message `seq` of `topic`. Topic syntax is checked by the node. */
export function deletionDraft(topic: string, seq: number): Draft {
  if (typeof topic !== "string") throw badRequest(`a topic is text, not ${described(topic)}`)
  if (RESERVED.test(topic))
    throw new LanyingError("bad_topic", `the messages of ${topic} can't be deleted, because that topic is reserved`)
  if (!Number.isSafeInteger(seq) || seq < 1) throw badRequest(`a seq is a whole number from 1, not ${described(seq)}`)
  return draftOf(DELETED_PREFIX + topic, toBytes(`${seq}`)) // text would get a header, which a deletion must not have
}
