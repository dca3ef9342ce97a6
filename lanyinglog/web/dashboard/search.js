// Finds messages by their key or text. Nodes have no index of those, so the page reads the messages, a page at a time.
import { addressOf } from "../address.js"
import { t } from "../language.js"
import { READ_TIMEOUT_MS, rangeOf, request, seqOf } from "./api.js"
import { $, setLink, write } from "./dom.js"
import { whole } from "./format.js"
import { lostItem, messageItem, noteItem, readableText } from "./message.js"
import { readable } from "./names.js"
import { SHOWN } from "./tail.js"

const PAGE_MESSAGES = 1000 // the most that a node returns

let running = null // the AbortController of the search that the page shows

/** Ends any search, and removes its progress. */
export function closeSearch() {
  running?.abort()
  running = null
  $("search").hidden = true
}

function matches({ key, payload = "" }, wanted) {
  return [key ?? "", readable(key ?? ""), payload, readableText(payload)].some((text) => text.toLowerCase().includes(wanted))
}

/** Lists up to `SHOWN` matches in `source`, oldest first. Only they and one page are in memory. */
export async function search(source, { text = "", at, seq, until }) {
  const mine = (running = new AbortController())
  const [wanted, list] = [text.toLowerCase(), $("messages")]
  const endMs = until ? Date.parse(until) + 1000 : Infinity // the field has whole seconds
  let position = { from: at ?? seq ?? "first" }
  let [read, found, isComplete] = [0, 0, false]
  let hasLost = false
  let first, next, last // seqs. What is published after the first page is not waited for.
  const counts = () => t`${whole.format(read)} messages searched, ${found} found`
  $("search").hidden = $("stop").hidden = $("searched").hidden = false
  $("searched").removeAttribute("value")
  write($("about-search"), t`Searching`)
  const { first_seq } = rangeOf(source.log)
  // A read from the first message reports no loss.
  if (!at && !seq && first_seq > 1) {
    list.append(lostItem({ first_seq: 1, last_seq: first_seq - 1 }))
    hasLost = true
  }
  while (!isComplete && list.childElementCount < SHOWN) {
    const page = await request("messages", { ...source, ...position, skip_expired: true, count: PAGE_MESSAGES }, { timeout: READ_TIMEOUT_MS, signal: mine.signal })
    if (running !== mine) return
    if (mine.signal.aborted) break
    write($("refusal"), page.detail ?? page.rewound?.message)
    if (!page.messages || page.rewound) break
    position = { after: page.after }
    next = seqOf(page.after) + 1
    first ??= page.messages[0]?.seq ?? next
    last ??= page.last_seq
    for (const message of page.messages) {
      isComplete = message.timestamp / 1e6 >= endMs
      if (isComplete || list.childElementCount === SHOWN) {
        next = message.seq
        break
      }
      read++
      if (!matches(message, wanted)) continue
      found++
      list.append(messageItem(message))
    }
    if (page.lost) list.append(lostItem(page.lost))
    hasLost ||= Boolean(page.lost)
    isComplete ||= next > last
    Object.assign($("searched"), { max: Math.max(1, last + 1 - first), value: next - first })
    write($("about-search"), counts())
  }
  $("stop").hidden = $("searched").hidden = true
  write($("about-search"), isComplete ? t`Finished: ${counts()}` : t`Stopped before the end: ${counts()}`)
  if (isComplete && !found) list.append(noteItem(hasLost ? t`None of the remaining messages matches.` : t`No message matches.`))
  setLink($("later"), !isComplete && next && addressOf("messages", { ...source, text, until, seq: next }))
}

$("stop").onclick = () => running.abort()
