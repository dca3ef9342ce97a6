/** Sorts errors by what a store does next. It goes by their fields, because each build of the client has its own class. */

/** A `LanyingError` of the client, an error of the stores, or whatever the token function has thrown. */
export interface StoreError extends Error {
  readonly code?: string
  readonly outcome?: "definite" | "unknown"
}

const OUTAGE = /^(not_sent|unavailable|bad_token|unauthorized|busy|no_leader|not_leader|shutting_down|wrong_log)$/
const GAP = /^(trimmed|rewound|unknown_log)$/

export function storeError(code: string, message: string, outcome: StoreError["outcome"] = "definite"): StoreError {
  return Object.assign(new Error(message), { code, outcome })
}

/** Turns whatever was thrown into an error with a message. `wx` throws `{ errMsg }`. */
export function asError(thrown: any): StoreError {
  if (thrown?.message) return thrown
  return new Error(String(thrown?.errMsg ?? thrown))
}

/** Whether the log no longer continues what a store has read. */
export function isGap(error: StoreError): boolean {
  return GAP.test(error.code ?? "")
}

/** Whether the call had no effect, for a reason that waiting does not remove. */
export function isRefusal(error: StoreError): boolean {
  return error.outcome === "definite" && !OUTAGE.test(error.code ?? "") && !isGap(error)
}
