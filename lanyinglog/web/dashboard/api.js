// The requests of the dashboard, with the viewer's token. The node checks the rights of each.
import { takeToken } from "../address.js"
import { t } from "../language.js"

export const TIMEOUT_MS = 6000 // a node may take 2 s to find out that another one is silent
export const READ_TIMEOUT_MS = 20_000 // a node searches for rare messages for up to 10 s
export const MESSAGE_LENGTH_MAX = 7 << 20 // the largest message, if each byte becomes six characters
const REPLY_LENGTH_MAX = 2 * MESSAGE_LENGTH_MAX

export let storage = {} // for this tab, unless the browser forbids it
try {
  storage = sessionStorage
} catch {}

const token = takeToken() ?? storage.token
export const headers = token ? { authorization: `Bearer ${token}` } : {}
if (token) storage.token = token

/** What all views know: the latest replies from v1/cluster and v1/rights. */
export const known = { cluster: null, rights: {} }

/** The parameter that confines a request to one log, in which its seqs count. */
export const inLog = (log = "main") => (known.cluster.logs ? { log } : {})

/** Requests `v1/` + `path`, and returns the JSON of the reply. A failure has `detail`. With a `body`, it is a POST. */
export async function request(path, query = {}, { body, timeout = TIMEOUT_MS, signal } = {}) {
  const late = AbortSignal.timeout(timeout)
  const more = { method: body ? "POST" : "GET", body: JSON.stringify(body), headers, signal: (signal && AbortSignal.any?.([signal, late])) ?? late }
  try {
    const reader = (await fetch(`v1/${path}?${new URLSearchParams(query)}`, more)).body.pipeThrough(new TextDecoderStream()).getReader()
    for (let text = ""; text.length <= REPLY_LENGTH_MAX; ) {
      const { value, done } = await reader.read()
      if (done) return JSON.parse(text)
      text += value
    }
    await reader.cancel()
    return { detail: t`it is too large to show here` }
  } catch {
    return { detail: t`no response: try again`, isUnanswered: true }
  }
}

/** Returns a `request` that drops the replies to all calls but the newest, since replies may overtake each other. */
export function newestOnly() {
  let calls = 0
  return (...given) => {
    const call = ++calls
    return new Promise((resolve) => request(...given).then((reply) => call === calls && resolve(reply)))
  }
}

/** The first and the last seq of a log. */
export const rangeOf = (log) => known.cluster.logs?.find((status) => status.log === log) ?? known.cluster

/** The seq in a position such as quotes:17@0a1b2c3d. */
export const seqOf = (position) => parseInt(position.split(":").at(-1))
