// Shows what became of a message in each consumer group and webhook.
import { addressOf } from "../address.js"
import { t } from "../language.js"
import { inLog, request } from "./api.js"
import { make } from "./dom.js"
import { moment, whole } from "./format.js"

/** The names of a message's states, in the order in which groups are listed, so that trouble comes first. */
const STATES = { dead: t`dead`, retrying: t`retrying`, unknown: t`unknown`, running: t`running`, waiting: t`waiting`, finished: t`finished` }
/** The words for each code of format/fate.py. */
const MEANINGS = {
  paused: t`the group is paused`,
  no_members: t`no worker is connected`,
  silent: t`no worker responds`,
  earlier_message: t`an earlier message must finish first`,
  too_many_failures: t`too many other messages await a retry`,
  queued: t`it waits for a free worker`,
  prefetched: t`a worker has prefetched it`,
  started: t`a worker has started it`,
  delivered: t`a worker has it, and may have started it`,
  fetched: t`an HTTP worker has fetched it`,
  committing: t`a change of its state is being committed`,
  backoff: t`it has failed, and awaits a retry`,
  dead_letter: t`its dead letter is pending`,
  dropped: t`its dead letter was dropped or removed`,
  acknowledged: t`a worker has acknowledged it`,
  skipped: t`the group has skipped it`,
  acknowledged_or_skipped: t`it was acknowledged or skipped`,
  awaits_members: t`workers are rejoining, and one may have it: ask again`,
  searching: t`finished or dead; the leader is still reading dead letters: ask again`,
  too_many_letters: t`finished or dead; too many dead letters are newer`,
  ambiguous_letter: t`finished or dead; the leader can't tell which dead letter is its own`,
  redriven_or_dropped: t`it was a dead letter, and has since been finished or dropped`,
  removed: t`the log no longer has it`,
}
const GROUPS_SHOWN = 1000
const OPEN_STATES = ["waiting", "running", "retrying"]
const WEBHOOK_PREFIX = "webhook."

const rank = ({ state }) => Object.keys(STATES).indexOf(state)
const isOpenInWebhook = ({ group, state }) => group.startsWith(WEBHOOK_PREFIX) && OPEN_STATES.includes(state)
const timeOf = (timestamp) => moment(timestamp / 1e6)
const note = (...parts) => make("p", { className: "soft" }, ...parts)

/** An element that loads the fate of a message. */
export function fateSection({ seq, log }) {
  const content = make("div", { className: "fate" }, note(t`Searching`))
  const refresh = make("button", { type: "button", className: "copy", onclick: load }, t`Refresh`)
  async function load() {
    const { messages, detail } = await request("fate", { seq, ...inLog(log) })
    if (!messages) return content.replaceChildren(note(detail))
    const [fate] = messages
    let reply = {}
    if (fate.groups.some(isOpenInWebhook)) reply = await request("push/webhooks")
    const webhooks = new Map(reply.webhooks?.map((webhook) => [WEBHOOK_PREFIX + webhook.name, webhook]))
    content.replaceChildren(...groupElements(fate, webhooks))
    if (reply.detail) content.append(note(t`The state of the webhooks is not shown: ${reply.detail}`))
  }
  load()
  return make("div", {}, make("p", { className: "headers" }, t`What became of it`, " ", refresh), content)
}

/**
 * Returns in `seqs` the pending dead letter of the message `seq` in a group, if there is one. A failure has `detail`. A
 * message that is redriven and fails again has another dead letter, which this finds too.
 */
export async function findLetterOf({ group, log }, seq) {
  const { messages, detail } = await request("fate", { seq, ...inLog(log) })
  if (!messages) return { detail }
  const [{ groups, retained }] = messages
  const status = groups.find((status) => status.group === group)
  if (status?.why === "dead_letter") return { seqs: [status.letter] }
  if (status?.state === "unknown") return { detail: MEANINGS[status.why] }
  if (!retained) return { detail: MEANINGS.removed }
  return { seqs: [] }
}

function groupElements({ seq, log, retained, groups }, webhooks) {
  const shown = groups.sort((first, second) => rank(first) - rank(second)).slice(0, GROUPS_SHOWN)
  const elements = [make("dl", {}, ...shown.flatMap((status) => groupEntry(status, { seq, log }, webhooks.get(status.group))))]
  if (!retained) elements.push(note(MEANINGS.removed))
  else if (!groups.length) elements.push(note(t`No group or webhook has a filter that matches it.`))
  if (groups.length > shown.length) elements.push(note(t`${whole.format(shown.length)} of ${whole.format(groups.length)}`))
  return elements
}

function groupEntry(status, { seq, log }, webhook) {
  const message = status.why === "dead_letter" && seq
  const link = make("a", { href: addressOf("groups", { group: status.group, ...inLog(log), message }) }, status.group)
  const description = make("dd", {}, make("b", {}, STATES[status.state]), " · ", MEANINGS[status.why] ?? status.why)
  description.append(note([...facts(status)].join(" · ")))
  if (webhook && isOpenInWebhook(status)) description.append(note(t`webhook: ${webhook.words}`))
  const failure = [status.reason, status.trace].filter(Boolean).join("\n")
  if (failure) description.append(make("pre", { tabIndex: 0 }, failure))
  return [make("dt", {}, link), description]
}

function* facts(status) {
  if (status.waits_for) yield t`waits for message ${status.waits_for}`
  if (status.worker) yield t`worker ${status.worker.slice(0, 8)}`
  if (status.host || status.address) yield status.host || status.address
  if (status.process) yield t`process ${status.process}`
  if (status.started_at) yield t`started ${timeOf(status.started_at)}`
  if (status.retry_at) yield t`next attempt ${timeOf(status.retry_at)}`
  if (status.letter) yield t`dead letter: ${status.letter}`
  if (status.redrives) yield t`redrives: ${status.redrives}`
  if (status.failures) yield t`failures: ${status.failures}`
  if (status.failed_at) yield t`last failure: ${timeOf(status.failed_at)}`
  if (status.reason !== null) return
  if (status.failed_at) yield t`reason: hidden without the right to read $dead.${status.group}`
  else if (status.failures) yield t`reason: unknown`
}
