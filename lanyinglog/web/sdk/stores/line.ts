/** A line of a chat, and the key that it keeps from being typed until it comes back from the log. */
import type { Message } from "../client.js"
import type { StoreError } from "./errors.js"
import { authorOfTopic } from "./users.js"

/** The header with the line's name, by which its author recognises it. */
export const NAME_HEADER = "line-name"

export type LineStatus = "pending" | "sent" | "failed" | "unknown"

export interface Line {
  /** Identifies the line. It is unique in its room, and the same in every status. */
  readonly key: string
  readonly author: string
  readonly text: string
  /** The log's time. Until the line has come back from the log, it is when the line was typed. */
  readonly time: Date
  readonly status: LineStatus
  /** Whether the user has asked to remove it, and the log has not answered yet. */
  readonly isRemoving: boolean
  /** Why it has failed, is unknown, or is still pending, or why it was not removed. */
  readonly error: StoreError | null
}

/** Where and when a line was stored. A message has these fields, and so has an ack with its topic. */
export interface StoredAt {
  readonly log: string
  readonly topic: string
  readonly seq: number
  readonly timestamp: bigint
}

/** Copies the fields of `StoredAt`, so that whoever keeps them does not keep the line's text. */
export function storedAt({ log, topic, seq, timestamp }: StoredAt): StoredAt {
  return { log, topic, seq, timestamp }
}

/**
 * Returns the key of the line `name`. It includes the author's topic, so a member who copies the name of another's line
 * can't stand in for it.
 */
export function keyOf(topic: string, name: string): string {
  return `${topic} ${name}`
}

export function lineOfMessage(message: Message, key: string): Line {
  const { topic, text, time } = message
  return { key, author: authorOfTopic(topic), text, time, status: "sent", isRemoving: false, error: null }
}

/**
 * Returns a new name for a line or a tab, from the time and `Math.random`. Names need only differ among one user's
 * lines, and mini programs have no other randomness before they connect.
 */
export function newName(): string {
  const randomPart = () => Math.random().toString(36).slice(2)
  return Date.now().toString(36) + randomPart() + randomPart()
}
