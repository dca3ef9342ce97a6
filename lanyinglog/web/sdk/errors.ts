/** Whether a failed operation may have taken effect. `definite` means that it has not, and never will. */
export type Outcome = "definite" | "unknown"

/** The error class of this package. docs/protocol.md lists the codes. */
export class LanyingError extends Error {
  constructor(
    readonly code: string,
    message: string,
    readonly outcome: Outcome = "definite",
    /**
     * Where to continue: the leader's address for `not_leader`, or a seq for `trimmed` unless only some of the topics
     * have expired.
     */
    readonly hint: string | null = null,
  ) {
    super(message)
    this.name = "LanyingError"
  }
}

/** Logs an error that would otherwise be invisible, because a page retries forever. */
export const warn = (error: unknown) => console.warn("lanyinglog:", (error as Error).message)
/** The error for malformed data. It has no details, because only corruption or a bug causes it. */
export const damaged = () => protocolError("damaged data")
export const CLOSED = "the client is closed"
export const outcomeUnknown = (message: string) => new LanyingError("outcome_unknown", message, "unknown")
/** `refusal` with the outcome unknown, because an earlier attempt of its request has got no reply. */
export const afterLostReply = ({ code, message, hint }: LanyingError) =>
  new LanyingError(code, `rejected, but an earlier attempt may have succeeded: ${message}`, "unknown", hint)
export const notSent = (message: string) => new LanyingError("not_sent", message)
export const unavailable = (message: string, outcome: Outcome = "unknown") =>
  new LanyingError("unavailable", message, outcome)
export const badRequest = (message: string) => new LanyingError("bad_request", message)
export const protocolError = (message: string) => new LanyingError("protocol", message)

/** Describes `value` for the text of an error, with its type: `5` and `"5"` would look alike. */
export const described = (value: unknown) =>
  typeof value === "string"
    ? `the text ${JSON.stringify(value)}`
    : Array.isArray(value)
      ? "an array"
      : value == null
        ? `${value}`
        : typeof value === "object"
          ? "an object"
          : `the ${typeof value} ${String(value)}`

/** Each list of names in the source, split only once, because every publish is checked. */
const optionNames: Record<string, string[]> = {}

/**
 * Returns `options`, or throws unless they are absent or an object with only the `known` names, which spaces separate.
 * To ignore an option would make a write unconditional, a read stale, or a delayed message due at once.
 */
export function checkOptions<T>(options: T, known = ""): T {
  if (options === undefined) return options
  if (typeof options !== "object" || !options || Symbol.iterator in options) {
    if (!known) throw badRequest(`this call has no options, but got ${described(options)}`)
    throw badRequest(`options are an object, such as { ${known.split(" ")[0]}: ... }, not ${described(options)}`)
  }
  const names = (optionNames[known] ??= known.split(" "))
  for (const name in options)
    if (!names.includes(name)) throw badRequest(`unknown option ${name}: this call has ${names.join(", ") || "none"}`)
  return options
}

/** Returns `list`, or throws unless it is one. A text would count as a list of its letters. */
export function checkList<T>(name: string, list: Iterable<T>): Iterable<T> {
  if (typeof list === "object" && list?.[Symbol.iterator]) return list
  throw badRequest(`${name} must be a list, not ${described(list)}`)
}

/** Whether the log has refused a batch because of its conditions. */
export const isRefusal = (error: unknown): error is LanyingError & { hint: string } =>
  /^(conflict|unverifiable_condition)$/.test((error as LanyingError)?.code)

const warned = new Set<string>()
export function warnOnce(text: string): void {
  if (warned.has(text) || warned.size >= 100) return
  warned.add(text)
  warn(badRequest(text))
}
