/** Users' names in topics. */
import { storeError } from "./errors.js"

/**
 * Escapes a user's name as one token of a topic. It copies the client's `topicToken`, which the stores can't import
 * without the client's platform.
 */
export function escapeUser(user: string): string {
  return encodeURIComponent(user).replace(/[^\w%-]/g, (sign) => "%" + sign.charCodeAt(0).toString(16).toUpperCase())
}

/** The part of a room's `filter` that precedes the author. */
export function roomOfFilter(filter: string): string {
  if (/^[^*>\s]+\.\*$/.test(filter)) return filter.slice(0, -2)
  throw storeError("bad_request", `a room is a filter like room.7b.chat.*, whose * is the author, not ${filter}`)
}

/**
 * Returns the user that the last token of `topic` names. Only the topic proves who wrote a message: a member can put
 * anything into a payload or a header.
 */
export function authorOfTopic(topic: string): string {
  const escaped = topic.slice(topic.lastIndexOf(".") + 1)
  try {
    return decodeURIComponent(escaped)
  } catch {
    return escaped // a backend may publish under any name
  }
}
