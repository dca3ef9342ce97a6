// Shows one message or row: as a line, and in full when that is opened.
import { addressOf } from "../address.js"
import { t } from "../language.js"
import { hex, make } from "./dom.js"
import { fateSection } from "./fate.js"
import { bytes, moment, whole } from "./format.js"
import { nameSpan, readable } from "./names.js"

const LINE_LENGTH_MAX = 200
const SHOWN_LENGTH_MAX = 100_000 // a browser needs seconds to lay out a megabyte
const DUMPED_BYTES_MAX = 512
const DEPTH_MAX = 20 // or the indentation could be far longer than the message
const NEW_MS = 5000

const decoded = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0))

/** `text` with indentation, if it is JSON. It is not parsed and written anew, which would round large numbers. */
function indented(text) {
  try {
    JSON.parse(text)
  } catch {
    return text
  }
  let depth = 0
  const newLine = (change) => `\n${"  ".repeat(Math.min(DEPTH_MAX, (depth += change)))}`
  return text.slice(0, SHOWN_LENGTH_MAX + 1).replaceAll(/"(?:[^"\\]|\\.)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return token + newLine(1)
    if (token === "}" || token === "]") return newLine(-1) + token
    if (token.includes("\\u")) return unescaped(token)
    return token === "," ? token + newLine(0) : token === ":" ? ": " : token.trim() && token
  })
}

/** A JSON string with its letters in their own script. One that was cut off stays as it is. */
function unescaped(string) {
  try {
    return JSON.stringify(JSON.parse(string))
  } catch {
    return string
  }
}

/** `text` with the escapes of JSON as their letters, if it begins like JSON. PHP and Python write \u4e70 for 买, and PHP \/ for /. */
export function readableText(text) {
  if (!text.includes("\\") || !/^\s*["[{]/.test(text)) return text
  return text.replaceAll(/\\(?:u(?!00[01]|0022|005[cC])([0-9a-fA-F]{4})|(\/)|.)/g, (escape, code, slash) => (code ? String.fromCharCode(parseInt(code, 16)) : (slash ?? escape)))
}

function hexDump(content) {
  const digits = [...content.subarray(0, DUMPED_BYTES_MAX)].map((byte) => hex(byte, 2))
  return digits.map((pair, index) => pair + (index % 16 === 15 ? "\n" : " ")).join("")
}

function download(content, name) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }))
  make("a", { href, download: name }).click()
  URL.revokeObjectURL(href)
}

/** The start of a payload, for a line. */
export const preview = (text, base64) =>
  text === undefined ? make("span", { className: "text soft" }, t`binary, ${bytes(atob(base64).length)}`) : make("span", { className: "text" }, readableText(text.slice(0, 6 * LINE_LENGTH_MAX)).slice(0, LINE_LENGTH_MAX))

export function messageDetails({ topic, seq, log, time, key, key_b64, headers, payload, payload_b64 }) {
  const content = payload === undefined ? decoded(payload_b64) : new TextEncoder().encode(payload)
  const fields = [[t`topic`, topic], [t`seq`, `${seq}`], [t`log`, log], [t`time`, time], [t`key`, key], [t`key in base64`, key_b64], [t`size`, bytes(content.length)]]
  const list = (rows) => make("dl", {}, ...rows.filter(([, value]) => value != null).flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value)]))
  const isCut = payload === undefined ? content.length > DUMPED_BYTES_MAX : payload.length > SHOWN_LENGTH_MAX
  const save = make("button", { type: "button", className: "copy", onclick: () => download(content, `${seq}.bin`) }, t`Download`)
  return [
    list(fields),
    ...(Object.keys(headers ?? {}).length ? [make("p", { className: "headers" }, t`Headers`), list(Object.entries(headers))] : []),
    make("pre", { tabIndex: 0 }, payload === undefined ? hexDump(content) : indented(payload).slice(0, isCut ? SHOWN_LENGTH_MAX : undefined)),
    make("p", {}, isCut ? t`Only its start is shown.` : "", " ", save),
  ]
}

/** An item of a list, which gets the elements of `load` when it is first opened. */
export function foldedItem(line, load) {
  const details = make("details", {}, make("summary", {}, ...line))
  details.addEventListener("toggle", () => details.append(...load()), { once: true })
  return make("li", {}, details)
}

export function messageItem(message) {
  const { topic, seq, log, timestamp } = message
  const key = make("span", { className: "key", title: t`key` }, readable(message.key ?? "").slice(0, LINE_LENGTH_MAX))
  const time = make("span", { className: "soft" }, moment(timestamp / 1e6))
  time.classList.toggle("dated", time.textContent.includes(" ")) // a date needs a wider column
  const line = [time, nameSpan(topic), key, preview(message.payload, message.payload_b64), make("span", { className: "soft" }, whole.format(seq))]
  const link = () => make("p", {}, make("a", { href: addressOf("messages", { filter: topic, log, seq }) }, t`This topic from here on`))
  const item = foldedItem(line, () => [...messageDetails(message), fateSection(message), link()])
  item.dataset.seq = seq
  if (Math.abs(Date.now() - timestamp / 1e6) < NEW_MS) item.className = "new"
  return item
}

export const noteItem = (text) => make("li", { className: "note" }, text)

/** Returns the item of a list that reports missing messages, for the event `lost` of a stream or a page. */
export function lostItem({ first_seq, last_seq, message }) {
  const [first, last] = [first_seq, last_seq].map(whole.format)
  return noteItem(message ? t`Messages ${first} to ${last} can't be read: ${message}` : t`Retention has removed messages ${first} to ${last}`)
}
