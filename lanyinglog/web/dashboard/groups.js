// The view of consumer groups and their dead letters. Its address may have `group` and `log`, for one group in full,
// and then a filter of its dead letters. With `page`, it has the page of that group's dead letters, or of those `of` another.
import { addressOf, fill, go } from "../address.js"
import { t } from "../language.js"
import { inLog, known, newestOnly } from "./api.js"
import { command, commandLine } from "./commands.js"
import { LETTERS_SHOWN, showLetters } from "./dead_letters.js"
import { $, draw, keep, make, noteRow, onSubmit, write } from "./dom.js"
import { age, sum, whole } from "./format.js"
import { action, groupName, operate } from "./group_actions.js"
import { capital } from "./health.js"
import { holdDetails, holdOf } from "./holds.js"
import { filterIn } from "./letter_selection.js"

const WORKERS_SHOWN = 50

const askGroup = newestOnly()
let chosen = {} // the values of the address
let filter = {}

export async function open(values) {
  const isOther = values.group !== chosen.group || values.log !== chosen.log
  chosen = values
  filter = filterIn(values)
  fill($("find-group"), values)
  if (isOther) {
    // The panel of the chosen group stays, or its form would lose the focus with a search.
    const listed = known.cluster.groups?.rows.find((row) => row.group === values.group && row.log === values.log)
    showGroups(listed && [listed])
  }
  await refresh(known.cluster)
  // A message's link has led here, and has gone with its view.
  if (values.message && document.activeElement === $("groups-view")) $("letters").querySelector("summary")?.focus()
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
  if (chosen.group === group && chosen.log === log) showGroups(found.detail ? undefined : [{ log, ...found, letter_seqs: newestSeqs(found.letter_seqs) }], found)
}

/**
 * Returns the newest seqs of the ranges in `flat`. That has two numbers for each range: its distance from the end of
 * the one before, and its length.
 */
function newestSeqs(flat) {
  const seqs = []
  for (let at = flat.length - 2, end = sum(flat); at >= 0; end -= flat[at] + flat[at + 1], at -= 2) {
    for (let seq = end - 1; seq >= end - flat[at + 1] && seqs.length < LETTERS_SHOWN; seq--) seqs.unshift(seq)
  }
  return seqs
}

/**
 * Draws the groups that were `found`, with their workers and dead letters. Without `found`, nothing is known: then it
 * must not say that there are no dead letters.
 */
function showGroups(found, { detail, options, workers = [] } = {}) {
  const rows = found ?? []
  $("no-letters").hidden = !found
  draw($("groups"), rows.map((group) => ({ ...group, retention: holdOf(group) })), groupRows)
  write($("about-group"), options ? t`Filters: ${options.filters.join(", ")}. Mode: ${options.mode}. Ack timeout: ${age(options.ack_timeout_s)}.` : capital(detail))
  draw($("workers"), notableFirst(workers).slice(0, WORKERS_SHOWN), workerRows)
  showLetters(rows, filter)
}

/**
 * Returns the cell with the busy and the free slots. It is empty while the leader runs a release that does not count
 * slots.
 */
function slotsCell({ busy_slots, free_slots }) {
  if (busy_slots === undefined) return make("td", {})
  return make("td", {}, `${whole.format(busy_slots)} / ${whole.format(free_slots)}`)
}

/**
 * Returns the cell with a worker's recent failures and jobs. It is empty while the leader runs a release that does not
 * count them.
 */
function failuresCell({ recent_failures, recent_jobs, failing }) {
  if (recent_jobs === undefined) return make("td", {})
  return make("td", { className: failing ? "mark" : "" }, `${whole.format(recent_failures)} / ${whole.format(recent_jobs)}`)
}

const isNotable = (worker) => worker.failing || worker.active
const notableFirst = (workers) => [...workers.filter(isNotable), ...workers.filter((worker) => !isNotable(worker))]

function workerRows(worker) {
  const row = make(
    "tr", {},
    make("td", {}, worker.member.slice(0, 8)),
    slotsCell(worker),
    make("td", {}, whole.format(worker.held)),
    make("td", {}, worker.oldest ? whole.format(worker.oldest) : ""),
    failuresCell(worker),
  )
  const rows = [row, noteRow(row.cells.length, "soft", whereItRuns(worker))]
  if (worker.active) rows.push(noteRow(row.cells.length, "soft leads", t`is the active worker, and any others are standbys`))
  if (worker.failing) rows.push(noteRow(row.cells.length, "soft mark", t`has failed its last ten jobs, so beside a healthy worker it gets one every 5 s`))
  return rows
}

function whereItRuns({ host, process, address }) {
  const parts = []
  if (host) parts.push(host)
  if (process) parts.push(t`process ${process}`)
  if (address) parts.push(address)
  return parts.join(" · ")
}

function groupRows(group) {
  const { paused, why: code, words: explanation } = group
  const isIdle = code === "nothing_new" && group.letters > 0
  const isEstimate = group.behind > 0 && !group.behind_exact
  const why = make("td", { className: group.stuck ? "left soft mark" : "left soft", colSpan: 7 }, paused ? t`paused` : isIdle ? t`all other messages are acknowledged` : (group.stuck ?? explanation))
  if (group.missed) why.append(t`; retention or a full list of dead letters removed up to ${whole.format(group.missed)} unprocessed messages, counting those of other topics`)
  if (paused) why.append(keep(`pause ${groupName(group)}`, () => action(t`Resume`, group, () => operate(group, "group_pause", { paused: false }), "group resume")))
  const rows = [
    make(
      "tr", {},
      make("td", {}, make("a", { href: addressOf("groups", { group: group.group, log: group.log }) }, groupName(group))),
      make("td", {}, whole.format(group.members)),
      slotsCell(group),
      make("td", {}, `${isEstimate ? "≤ " : ""}${whole.format(group.behind)}`),
      make("td", {}, whole.format(group.held)),
      make("td", {}, group.oldest_s == null ? "" : age(group.oldest_s)),
      make("td", { className: group.letters ? "mark" : "" }, whole.format(group.letters)),
    ),
    make("tr", { className: "more" }, why),
  ]
  if (group.retention) rows.push(noteRow(7, "soft", ...holdDetails(group.retention)))
  return rows
}

onSubmit($("find-group"), ({ group }) => go("groups", { group: group.trim() }))
