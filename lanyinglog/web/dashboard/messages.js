// The view of messages: topics by prefix, a page of messages from a time or a seq, or the tail, and a form to publish.
// Its address has `filter` and `log`, and for a page one of `at` (a time), `seq` and `before` (a seq).
// With `text` or `until` (a time), it is a search.
import { addressOf, fill, go } from "../address.js"
import { t } from "../language.js"
import { READ_TIMEOUT_MS, headers, inLog, known, newestOnly, rangeOf, request, seqOf } from "./api.js"
import { command, commandLine } from "./commands.js"
import { $, draw, make, onSubmit, setLink, write } from "./dom.js"
import { clock, localTime, whole } from "./format.js"
import { capital } from "./health.js"
import { lostItem, messageItem, noteItem } from "./message.js"
import { exactName, nameSpan, possibleNames } from "./names.js"
import { closeSearch, search } from "./search.js"
import { SHOWN, resume, setTail, syncStream } from "./tail.js"

const TOPICS_SHOWN = 12
const TYPING_MS = 200

const fields = $("browse").elements
const [askTopics, askPage] = [newestOnly(), newestOnly()]
let shown = null // the values of the address
let shownLog = "main"

export async function open(values) {
  const typed = values.filter ?? firstFilter(known.rights.subscribe ?? [])
  shown = values
  closeSearch()
  setTail(null)
  $("messages").replaceChildren()
  for (const id of ["earlier", "later", "follow"]) setLink($(id), null)
  write($("refusal"), "")
  fill($("browse"), { ...values, filter: typed, at: values.at && localTime(values.at), until: values.until && localTime(values.until) })
  showTopics()
  const filter = await usedFilter(typed, values.log ?? "main")
  const log = await logOf(filter, values.log ?? "main")
  if (shown !== values) return
  shownLog = log
  refresh(known.cluster)
  fields.log.value = log
  const isSearch = Boolean(values.text || values.until)
  const isPage = Boolean(isSearch || values.at || values.seq || values.before)
  write($("of-messages"), isPage ? t`Oldest first` : t`Live, newest first`)
  if (isSearch) search({ filter, ...inLog(log) }, values)
  else if (isPage) await showPage({ filter, ...inLog(log) }, values)
  else setTail({ filter, ...inLog(log) })
}

export function close() {
  shown = null
  closeSearch()
  setTail(null)
}

export function refresh({ logs = [] }) {
  $("of-log").hidden = !logs.length
  draw(fields.log, logs.map((status) => status.log), (name) => make("option", { value: name, selected: name === shownLog }, name))
  const { first_seq, last_seq } = rangeOf(shownLog)
  write($("range"), last_seq < first_seq ? t`The log has no messages.` : t`The log has messages ${whole.format(first_seq)} to ${whole.format(last_seq)}.`)
  showCommand()
  syncStream()
}

/**
 * Returns the filter to begin with: everything, unless the token may read less. A right in rooms has a placeholder, and
 * is no filter.
 */
const firstFilter = (rights) => (rights.includes(">") ? ">" : (rights.find((filter) => !/^\$|\{/.test(filter)) ?? ">"))

/** The first spelling of `typed` that matches a message. */
async function usedFilter(typed, log) {
  const filters = possibleNames(typed)
  for (const filter of filters.length > 1 ? filters : []) {
    const { counts } = await request("count", { filter, limit: 1, ...inLog(await logOf(filter, log)) })
    if (counts?.[0]) return filter
  }
  return typed
}

/** The log that has the topics of `filter`. If several have some, it is `preferred`. */
async function logOf(filter, preferred) {
  if (!known.cluster.logs) return "main"
  const { error, hint } = await request("count", { filter, log: preferred, limit: 1, after: rangeOf(preferred).last_seq })
  return error === "wrong_log" ? hint : preferred
}

async function showPage(source, { at, seq, before }, lost) {
  const values = shown
  write($("refusal"), t`Searching`)
  const page = await askPage("messages", { ...source, count: SHOWN, ...(before ? { before } : { from: at ?? seq, skip_expired: true }) }, { timeout: READ_TIMEOUT_MS })
  if (shown !== values) return
  write($("refusal"), page.detail)
  setLink($("follow"), addressOf("messages", source))
  if (!page.messages) return
  const next = seqOf(page.after) + 1
  if (page.lost && !lost && !page.messages.length) return showPage(source, { seq: next }, page.lost) // a page ends at a loss
  const isSearching = !page.messages.length && (before ? page.more : next <= page.last_seq)
  const notes = [
    ...[lost, page.lost].map((range) => range && lostItem(range)),
    page.trimmed && noteItem(t`Retention has removed all earlier messages.`),
    !page.messages.length && noteItem(isSearching ? t`No message matches in this part of the log.` : t`No message matches.`),
  ]
  $("messages").replaceChildren(...notes.filter(Boolean), ...page.messages.map(messageItem))
  const earlier = before ? page.more && page.before : (page.messages[0]?.seq ?? next)
  setLink($("earlier"), earlier && addressOf("messages", { ...source, before: earlier }))
  setLink($("later"), next <= page.last_seq && addressOf("messages", { ...source, seq: next }))
}

// ------------------------------------------------------------------------------------------------------------ topics
/** The last text that sorts before `prefix`, because a listing begins after a name. No prefix skips the topics that begin with "$". */
function justBefore(prefix) {
  const characters = [...(prefix || "%")]
  return [...characters.slice(0, -1), String.fromCodePoint(characters.at(-1).codePointAt(0) - 1, 0x10ffff)].join("")
}

async function showTopics(after, [prefix, ...others] = possibleNames(exactName($("prefix").value.trim()))) {
  const { rows = [], more, detail } = await askTopics("topics", { after: after ?? justBefore(prefix) })
  const found = rows.filter((row) => row.topic.startsWith(prefix))
  if (!found.length && others.length) return showTopics(after, others)
  const page = found.slice(0, TOPICS_SHOWN)
  draw($("topic-list"), page, topicRow)
  write($("about-topics"), detail ? capital(detail) : page.length ? "" : t`No topic begins like that, of those that you may read.`)
  $("next-topics").hidden = found.length <= TOPICS_SHOWN && !(more && found.length === rows.length)
  $("next-topics").onclick = () => showTopics(page.at(-1).topic, [prefix])
}

function topicRow({ topic, log, messages, last_timestamp }) {
  const link = make("a", { href: addressOf("messages", { filter: topic, log }) }, nameSpan(topic))
  link.onclick = (event) => {
    event.preventDefault()
    browse({ ...entered(), filter: topic, log })
  }
  return make("tr", {}, make("td", {}, link), make("td", {}, whole.format(messages)), make("td", { className: "soft" }, clock(last_timestamp / 1e6)))
}

// -------------------------------------------------------------------------------------------------------- publishing
function showCommand() {
  const { topic, message } = $("publish").elements
  const values = [exactName(topic.value), message.value]
  draw($("command"), [commandLine("publish", ...values)], () => command("publish", ...values))
}

async function publish({ topic, message }) {
  write($("result"), t`Waiting for the acknowledgement`)
  resume()
  try {
    const path = encodeURIComponent(exactName(topic)).replaceAll("%40", "@") // a node takes %40 for a user's lost escapes
    const answer = await fetch(`v1/topics/${path}`, { method: "POST", headers, body: message })
    const reply = await answer.json()
    const stored = () => t`Message ${whole.format(reply.first_seq)} acknowledged: on disk on a majority of the nodes after ${whole.format(reply.seconds * 1000)} ms`
    write($("result"), answer.ok ? stored() : `${reply.outcome === "definite" ? t`Not stored` : t`Outcome unknown`}: ${reply.detail}: ${reply.advice}`)
  } catch {
    write($("result"), t`No response. The message may be stored: check before you publish it again`)
  }
}

const browse = ({ filter, log, at, seq, text, until }) =>
  go("messages", { filter: exactName(filter.trim()), log, seq, at: at && new Date(at).toJSON(), text: text.trim(), until: until && new Date(until).toJSON() })
/** Returns the values of the form that stay when another topic or log is chosen. */
const entered = () => ({ at: fields.at.value, until: fields.until.value, text: fields.text.value })

let typing
$("prefix").addEventListener("input", () => {
  clearTimeout(typing)
  typing = setTimeout(showTopics, TYPING_MS)
})
onSubmit($("browse"), browse)
fields.log.addEventListener("change", () => browse({ filter: fields.filter.value, log: fields.log.value, ...entered() })) // seqs count in one log
fields.at.addEventListener("input", () => (fields.seq.value = ""))
fields.seq.addEventListener("input", () => (fields.at.value = ""))
onSubmit($("publish"), publish)
$("publish").addEventListener("input", showCommand)
