/** Why a node could not be used. Code decides by the kind, and only people read the text. */
import type { LanyingError } from "../errors.js"

/** The ways in which a node can fail a client. Later releases may add kinds. */
export type FailureKind =
  | "unreachable"
  | "timeout"
  | "silent"
  | "closed"
  | "no_welcome"
  | "not_leader"
  | "no_leader"
  | "unauthorized"
  | "no_token"
  | "refused"

export interface NodeFailure {
  readonly address: string
  readonly kind: FailureKind
  readonly text: string
}

export const newFailure = (address: string, kind: FailureKind, text: string): NodeFailure =>
  Object.freeze({ address, kind, text })

/** The kind of an error that a node has sent, or that the client has found in its answer. */
export function kindOf(error: unknown): FailureKind {
  const { code } = error as LanyingError
  if (code === "bad_token" || code === "unauthorized") return "unauthorized"
  if (code === "not_leader" || code === "no_leader") return code
  return "refused"
}

export const failureOf = (address: string, error: unknown): NodeFailure =>
  newFailure(address, kindOf(error), (error as Error).message)
