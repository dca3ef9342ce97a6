// The view of consumer groups and their dead letters. Its address may have `group` and `log`, for one group in full.
import { t } from "../language.js"
import { inLog, known, newestOnly, request } from "./api.js"
import { command, commandLine } from "./commands.js"
import { $, addressOf, draw, drawn, fill, go, keep, make, onSubmit, visible, write } from "./dom.js"
import { age, moment, sum, whole } from "./format.js"
import { capital } from "./health.js"
import { messageDetails } from "./message.js"
import { nameSpan } from "./names.js"

const LETTERS_SHOWN = 10
const WORKERS_SHOWN = 50

const askGroup = newestOnly()
let chosen = {} // the values of the address
let listed = [] // the groups that are shown

export function open(values) {
  chosen = values
  fill($("find-group"), values)
  showGroups()
  return refresh(known.cluster)
}

/** Shows the chosen group, or else those that may need attention. Only the leader knows them. */
export async function refresh({ groups }) {
  const { group, log } = chosen
  for (const [id, text] of [["first-worker", "subscribe hello --group greeters"], ["list-groups", "group list"]]) {
    draw($(id), [commandLine(text)], () => command(text))
  }
  $("no-groups").hidden = Boolean(group) || groups?.rows.length !== 0
  $("all-groups").hidden = Boolean(group) || !groups?.more
  $("about-groups").hidden = !group
  $("no-leader").hidden = groups !== null
  if (!group) return showGroups(groups?.rows)
  const found = await askGroup("do/group_info", log ? inLog(log) : {}, { body: { group } })
  if (chosen.group === group) showGroups(found.detail ? undefined : [{ log, ...found, letter_seqs: newestSeqs(found.letter_seqs) }], found)
}

/** `flat` has two numbers for each range: its distance from the end of the one before, and its length. */
function newestSeqs(flat) {
  const seqs = []
  for (let at = flat.length - 2, end = sum(flat); at >= 0; end -= flat[at] + flat[at + 1], at -= 2) {
    for (let seq = end - 1; seq >= end - flat[at + 1] && seqs.length < LETTERS_SHOWN; seq--) seqs.unshift(seq)
  }
  return seqs
}

/** Without `found`, nothing is known: then it must not say that there are no dead letters. */
function showGroups(found, { detail, options, workers = [] } = {}) {
  const rows = (listed = found ?? [])
  $("no-letters").hidden = !found
  draw($("groups"), rows, groupRows)
  write($("about-group"), options ? t`Filters: ${options.filters.join(", ")}. Mode: ${options.mode}. Ack timeout: ${age(options.ack_timeout_s)}.` : capital(detail))
  draw($("workers"), workers.slice(0, WORKERS_SHOWN), workerRow)
  const failing = rows.filter((one) => one.letter_seqs?.length)
  draw($("letters"), failing.map(({ group, log }) => ({ group, log })), lettersOf)
  failing.forEach(showLetters)
}

/** It is empty while the leader runs a release that does not count slots. */
function slotsCell({ busy_slots, free_slots }) {
  if (busy_slots === undefined) return make("td", {})
  return make("td", {}, `${whole.format(busy_slots)} / ${whole.format(free_slots)}`)
}

const workerRow = (worker) =>
  make(
    "tr", {},
    make("td", {}, worker.member.slice(0, 8)),
    make("td", { className: "left" }, worker.address ?? ""),
    slotsCell(worker),
    make("td", {}, whole.format(worker.held)),
    make("td", {}, worker.oldest ? whole.format(worker.oldest) : ""),
  )

/** Several logs may each have a group of one name. */
const groupName = ({ group, log }) => (log ? t`${group} (log ${log})` : group)
const commandFor = ({ group, log = "main" }, subcommand) => command(known.cluster.logs ? `${subcommand} --log ${log}` : subcommand, group)

function groupRows(one) {
  const { paused, why: code, words: explanation } = one
  const isIdle = code === "nothing_new" && one.letters > 0
  const isEstimate = one.behind > 0 && !one.behind_exact
  const why = make("td", { className: one.stuck ? "left soft mark" : "left soft", colSpan: 7 }, paused ? t`paused` : isIdle ? t`all other messages are acknowledged` : (one.stuck ?? explanation))
  if (one.missed) why.append(t`; retention removed up to ${whole.format(one.missed)} unprocessed messages, counting those of other topics`)
  if (paused) why.append(keep(`pause ${groupName(one)}`, () => action(t`Resume`, one, "group_pause", { paused: false }, "group resume")))
  return [
    make(
      "tr", {},
      make("td", {}, make("a", { href: addressOf("groups", { group: one.group, log: one.log }) }, groupName(one))),
      make("td", {}, whole.format(one.members)),
      slotsCell(one),
      make("td", {}, `${isEstimate ? "≤ " : ""}${whole.format(one.behind)}`),
      make("td", {}, whole.format(one.held)),
      make("td", {}, one.oldest_s == null ? "" : age(one.oldest_s)),
      make("td", { className: one.letters ? "mark" : "" }, whole.format(one.letters)),
    ),
    make("tr", { className: "more" }, why),
  ]
}

/** A button that runs an operation on the group `of`, next to the equivalent command. */
function action(label, of, operation, more, subcommand, question) {
  const row = make("p", { className: "action" })
  const status = make("span", { role: "status" })
  const button = make("button", { type: "button" }, label)
  button.addEventListener("click", async () => {
    if (question && !confirm(visible(question))) return
    button.disabled = true
    write(status, capital((await request(`do/${operation}`, inLog(of.log), { body: { group: of.group, ...more } })).detail))
    button.disabled = false
  })
  row.append(known.rights.admin ? button : make("span", {}, label), make("span", {}, ...commandFor(of, subcommand), " ", status))
  return row
}

/** A part of the page for the dead letters of the group `of`. */
const lettersOf = (of) => keep(`letters ${groupName(of)}`, () => {
  const isIt = (one) => groupName(one) === groupName(of)
  const list = make(
    "details", { open: isIt(listed[0]) }, // the worst of them
    make("summary", {}),
    action(t`Redrive all`, of, "letters_redrive", {}, "dlq redrive"),
    action(t`Drop all`, of, "letters_drop", {}, "dlq drop", t`Drop all dead letters of ${groupName(of)}? ${DROPPED}`),
    make("ol", {}),
    make("p", {}, t`Only the newest are shown.`, " ", make("a", { href: addressOf("messages", { filter: `$dead.${of.group}`, log: of.log }) }, t`Browse their topic`), " · ", ...commandFor(of, "dlq list")),
  )
  list.addEventListener("toggle", () => showLetters(listed.find(isIt)))
  return list
})

const DROPPED = t`They will not be redelivered. They stay readable in their topic until retention removes them.`

function showLetters(one) {
  if (!one?.letter_seqs) return
  const list = lettersOf(one)
  const [summary, , , rows, rest] = list.children
  const present = [...rows.children]
  write(summary, one.letters === 1 ? t`1 dead letter of ${groupName(one)}` : t`${whole.format(one.letters)} dead letters of ${groupName(one)}`)
  rest.hidden = one.letters <= one.letter_seqs.length
  const rowOf = (seq) => present.find((row) => row.dataset.seq === `${seq}`) ?? letterOf(one, seq, rows)
  if (list.open) draw(rows, [...one.letter_seqs].reverse(), rowOf)
}

/** A dead letter: where it came from, and why it is there. */
function letterOf(of, seq, rows) {
  const row = make("li", {}, t`Message ${seq}`)
  row.dataset.seq = seq
  const again = () => {
    delete row.dataset.seq
    drawn.delete(rows)
  }
  readLetter(of, seq).then((found) => row.replaceChildren(visible(found)), again)
  return row
}

async function readLetter(of, seq) {
  const { group, log } = of
  const reply = await request("messages", { filter: `$dead.${group}`, from: seq, count: 1, ...inLog(log) })
  if (reply.isUnanswered) throw new Error(reply.detail) // it is asked for again
  const letter = reply.messages?.find((one) => one.seq === seq)
  if (!letter) return `${t`Message ${seq}`}: ${reply.detail ?? t`retention has removed it`}`
  const { "dead-group": _, "dead-topic": topic, "dead-reason": reason, "dead-deliveries": deliveries, ...others } = letter.headers
  const few = [nameSpan(topic ?? ""), make("span", { className: "soft" }, deliveries === "1" ? t`1 delivery` : t`${deliveries} deliveries`)]
  return make(
    "details", {},
    make("summary", {}, make("span", { className: "soft" }, moment(letter.timestamp / 1e6)), ...few, make("span", { className: "reason" }, reason)),
    ...messageDetails({ ...letter, topic, headers: others }),
    action(t`Redrive`, of, "letters_redrive", { first: seq, last: seq }, `dlq redrive --seq ${seq}`),
    action(t`Drop`, of, "letters_drop", { first: seq, last: seq }, `dlq drop --seq ${seq}`, t`Drop this message? ${DROPPED}`),
  )
}

onSubmit($("find-group"), ({ group }) => go("groups", { group: group.trim() }))
