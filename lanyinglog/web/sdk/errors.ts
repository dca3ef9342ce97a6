/** Whether a failed operation may have taken effect. `definite` means that it has not, and never will. */
export type Outcome = "definite" | "unknown"

/** The error class of this package. docs/protocol.md lists the codes. */
export class LanyingError extends Error {
  constructor(
    readonly code: string,
    message: string,
    readonly outcome: Outcome = "definite",
    /** Where to continue: a seq for `trimmed`, the leader's address for `not_leader`. */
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

/** Returns `options` if they are an object. A bare number or text in their place would be ignored. */
export function optionsObject<T>(options: T, name: string): T {
  if (typeof options === "object" && options && !Array.isArray(options)) return options
  throw badRequest(`options are an object, such as { ${name}: ... }, not ${described(options)}`)
}

/** Whether the log has refused a batch because of its conditions. */
export const isRefusal = (error: unknown): error is LanyingError & { hint: string } =>
  /^(conflict|unverifiable_condition)$/.test((error as LanyingError)?.code)

/** Throws if `options` have a condition other than the `known` one. To ignore it would make the write unconditional. */
export function refuseConditions(options: object | undefined, known?: string): void {
  if (Array.isArray(options) && options.length) throw badRequest("options are an object, such as { conditions: [...] }")
  if (typeof options === "number" || (options as { seq?: number })?.seq !== undefined)
    warnOnce(`this write has no condition: a seq belongs in ${known ? `the option ${known}` : "a batch's requireRow"}`)
  for (const name in options)
    if (name !== known && /^(if_?(last_?)?seq|conditions?)$/i.test(name))
      throw badRequest(`${name} is not an option here: use ${known ?? "requireRow or requireLastSeq in a batch"}`)
}

const warned = new Set<string>()
export function warnOnce(text: string): void {
  if (warned.has(text) || warned.size >= 100) return
  warned.add(text)
  warn(badRequest(text))
}

/** Warns once of each option that `call` does not have. It does not throw, because such calls have always worked. */
export function checkOptions(call: string, options: object | undefined, ...known: string[]): void {
  if (options && typeof options !== "object")
    return warnOnce(`${call} ignores ${described(options)}: options are an object`)
  for (const name in options)
    if (name != "timeout" && !known.includes(name))
      warnOnce(`${call} ignores the option ${name}; it has timeout, ${known.join(", ")}`)
}
