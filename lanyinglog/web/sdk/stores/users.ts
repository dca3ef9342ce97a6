/** Users' names in tokens and in topics. */
import { storeError } from "./errors.js"

const BASE64URL = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

/** The `sub` that a JSON Web Token claims, if it is one. The nodes check its signature. */
export function userOfToken(token: string): unknown {
  try {
    return JSON.parse(decodeBase64Url(token.split(".")[1])).sub
  } catch {
    return undefined
  }
}

/** Decodes base64url as UTF-8 text. Mini programs have neither `atob` nor `TextDecoder`. */
function decodeBase64Url(encoded: string): string {
  const digits = [...encoded.replace(/=+$/, "")]
  const bits = digits.map((digit) => BASE64URL.indexOf(digit).toString(2).padStart(6, "0")).join("")
  const bytes = bits.match(/.{8}/g) ?? []
  return decodeURIComponent(bytes.map((byte) => "%" + parseInt(byte, 2).toString(16).padStart(2, "0")).join(""))
}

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
