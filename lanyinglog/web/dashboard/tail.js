// Follows the newest messages as server-sent events.
import { addressOf } from "../address.js"
import { t } from "../language.js"
import { MESSAGE_LENGTH_MAX, headers, inLog, rangeOf, seqOf } from "./api.js"
import { $, setLink, write } from "./dom.js"
import { whole } from "./format.js"
import { lostItem, messageItem, noteItem } from "./message.js"

export const SHOWN = 50
const COUNT_MAX = 200 // messages shown between two polls: nobody reads faster
const LENGTH_MAX = 16 << 20

let tail = null // the filter and log that are followed, if any
let source = null // the stream's AbortController, or null without a stream
let after = 0 // the last seq that was shown or skipped
let lastEventId = "" // its event id, if it was shown
let taken = 0
let length = 0
let arrived = []
let isPaused = false

/** Begins with the newest messages of a filter and log. With null, it follows nothing. */
export function setTail(wanted) {
  stop()
  tail = wanted
  after = 0
  lastEventId = ""
  arrived = []
  resume()
}

export function resume() {
  isPaused = false
  if (tail) for (const details of $("messages").querySelectorAll("[open]")) details.open = false
  syncStream()
}

/** Keeps the stream open only while it is visible and not paused. */
export function syncStream() {
  taken = length = 0
  const isWanted = tail && !document.hidden && !isPaused && !$("messages").querySelector("[open]")
  if (!isWanted) stop()
  else if (!source) follow()
  write($("pause"), isWanted ? t`Pause` : t`Resume`)
  Object.assign($("pause"), { hidden: !tail, className: isWanted ? "" : "primary" })
}

function stop() {
  source?.abort()
  source = null
}

/** Follows the log until the stream ends. The next poll reconnects. */
async function follow() {
  const mine = (source = new AbortController())
  const address = `v1/stream?${new URLSearchParams({ filter: tail.filter, from: after ? after + 1 : -SHOWN, skip_expired: true, ...inLog(tail.log) })}`
  const more = { headers: { ...headers, ...(lastEventId && { "last-event-id": lastEventId }) }, signal: mine.signal, cache: "no-store" }
  const answer = await fetch(address, more).catch(() => null)
  if (answer?.ok) await readEvents(answer.body.pipeThrough(new TextDecoderStream()).getReader(), mine)
  else if (answer?.status < 500) {
    write($("refusal"), (await answer.json()).detail)
    isPaused = true
  }
  if (source === mine) source = null
}

async function readEvents(reader, mine) {
  write($("refusal"), "")
  let rest = ""
  while (true) {
    const { value, done } = await reader.read().catch(() => ({ done: true }))
    if (done) return
    const events = (rest + value).split("\n\n")
    rest = events.pop()
    for (const event of events) if (source === mine) onEvent(event)
    if (rest.length > MESSAGE_LENGTH_MAX && source === mine) return skipOversized(rest)
  }
}

/** Skips an oversized message, which an old log may hold. Its event would freeze the page. */
function skipOversized(event) {
  lastEventId = /^id: (.*)/m.exec(event)[1]
  after = seqOf(lastEventId)
  add(noteItem(t`Message ${whole.format(after)} is too large to show here`))
  stop()
}

function onEvent(text) {
  const { event, id, data } = Object.fromEntries(text.split("\n").map((line) => line.split(/: (.*)/s)))
  if (!data) return
  const reply = JSON.parse(data)
  if (event === "lost") {
    add(lostItem(reply))
  } else if (event === "rewound") {
    after = reply.shared
    lastEventId = ""
    add(noteItem(reply.message))
  } else {
    after = reply.seq
    lastEventId = id
    add(messageItem(reply))
    throttle(data.length)
  }
}

/** Skips messages that arrive faster than anyone can read. */
function throttle(size) {
  taken += 1
  length += size
  if (taken < COUNT_MAX && length < LENGTH_MAX) return
  stop() // until the next poll, which is at most a second away
  const next = rangeOf(tail.log).last_seq - SHOWN
  if (next <= after) return
  add(noteItem(t`Skipped up to ${whole.format(next - after)} messages: too many to display`))
  after = next
  lastEventId = ""
}

function add(row) {
  arrived.push(row)
  if (arrived.length === 1) requestAnimationFrame(showArrived)
}

function showArrived() {
  $("messages").prepend(...arrived.slice(-SHOWN).reverse())
  arrived = []
  while ($("messages").childElementCount > SHOWN) $("messages").lastElementChild.remove()
  const oldest = [...$("messages").querySelectorAll("[data-seq]")].at(-1)
  if (tail) setLink($("earlier"), oldest && addressOf("messages", { ...tail, before: oldest.dataset.seq }))
}

$("pause").addEventListener("click", () => {
  if ($("pause").className) return resume()
  isPaused = true
  syncStream()
})
$("messages").addEventListener("toggle", syncStream, { capture: true }) // an open message must not move
document.addEventListener("visibilitychange", syncStream)
