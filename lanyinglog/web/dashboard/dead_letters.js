// The dead letters of the groups that are shown: for each a filter, their reasons, and a page of them.
import { locale, t } from "../language.js"
import { inLog, request } from "./api.js"
import { quoted } from "./commands.js"
import { $, addressOf, draw, drawn, keep, make, onSubmit, visible, write } from "./dom.js"
import { moment, whole } from "./format.js"
import { action, commandFor, groupName, operate } from "./group_actions.js"
import { capital } from "./health.js"
import { changeLetters, findLetters } from "./letter_selection.js"
import { messageDetails } from "./message.js"
import { exactName, nameSpan } from "./names.js"

export const LETTERS_SHOWN = 10
const PATTERNS_SHOWN = 20
const LIVE_LETTERS_MAX = 1000 // more are searched again only on request, because the leader reads them all
const DROPPED = t`They will not be redelivered. They stay readable in their topic until retention removes them.`

/**
 * Draws a panel for each of `groups` that has dead letters. They are sorted, worst first, and their `letter_seqs` are a
 * few of the newest.
 */
export function showLetters(groups) {
  const panelOf = ({ group, log }) => keep(`letters ${groupName({ group, log })}`, () => new Panel({ group, log }))
  const failing = groups.filter((group) => group.letter_seqs?.length)
  for (const group of failing) panelOf(group).update(group, group === groups[0])
  draw($("letters"), failing.map(({ group, log }) => ({ group, log })), (group) => panelOf(group).element)
}

/** The part of the page for one group. */
class Panel {
  filter = {}
  found = {} // by the last search for this filter
  page = 0 // from the newest
  searching = null // an AbortController
  state = null // the group's count and newest seqs
  searchedState = null

  constructor(of) {
    this.of = of
    this.summary = make("summary", {})
    this.form = filterForm()
    this.status = make("p", { role: "status" })
    this.patterns = make("tbody", {})
    this.actions = make("div", {})
    this.outcome = make("p", { role: "status", className: "outcome" })
    this.list = make("ol", {})
    this.newer = make("button", { type: "button", onclick: () => this.turn(-1) }, t`Newer`)
    this.older = make("button", { type: "button", onclick: () => this.turn(1) }, t`Older`)
    this.position = make("span", {})
    this.pager = make("p", { className: "pager" }, this.newer, this.position, this.older)
    const heading = make("tr", {}, make("th", {}, t`Reason`), make("th", {}, t`Dead letters`))
    const topic = make("a", { href: addressOf("messages", { filter: `$dead.${of.group}`, log: of.log }) }, t`Browse their topic`)
    this.element = make(
      "details", { ontoggle: () => this.refresh() },
      this.summary,
      this.form,
      make("table", {}, make("thead", {}, heading), this.patterns),
      this.status,
      this.actions,
      this.outcome,
      this.list,
      this.pager,
      make("p", {}, topic, " · ", ...commandFor(of, "dlq list")),
    )
    onSubmit(this.form, (values) => this.select({ ...this.chosenPattern, ...filterOf(values) }))
    this.form.addEventListener("reset", () => this.select({}))
  }

  get isFiltered() {
    return Object.keys(this.filter).length > 0
  }

  get typedFilter() {
    return filterOf(Object.fromEntries(new FormData(this.form)))
  }

  get chosenPattern() {
    const { pattern } = this.filter
    return pattern ? { pattern } : {}
  }

  get isStale() {
    return JSON.stringify(this.state) !== JSON.stringify(this.searchedState)
  }

  update({ letters, letter_seqs }, isWorst) {
    if (!this.element.isConnected) { // it is new, or the viewer comes back to it
      this.element.open ||= isWorst
      this.searchedState = null
      write(this.outcome, "")
    }
    this.state = { letters, newest: letter_seqs }
    const name = groupName(this.of)
    write(this.summary, letters === 1 ? t`1 dead letter of ${name}` : t`${whole.format(letters)} dead letters of ${name}`)
    this.refresh()
  }

  /**
   * Redraws an open panel, and searches again if it is live and has changed. A selection does not change by itself, so
   * that its buttons act on what the viewer has seen.
   */
  refresh() {
    if (!this.element.open || this.searching) return
    const isLive = !this.isFiltered && this.page === 0 && this.state.letters <= LIVE_LETTERS_MAX
    if (!this.searchedState || (isLive && this.isStale)) this.search()
    else this.show()
  }

  select(filter) {
    this.filter = filter
    this.found = {}
    this.page = 0
    write(this.outcome, "")
    this.search()
  }

  async search() {
    this.searching?.abort()
    this.searching = new AbortController()
    const { signal } = this.searching
    this.searchedState = this.state
    this.show()
    const found = await findLetters(this.of, this.filter, signal)
    if (signal.aborted) return
    this.searching = null
    this.found = found
    this.foundAt = Date.now()
    this.show()
  }

  turn(pages) {
    this.page += pages
    this.showPage()
  }

  show() {
    const { seqs = [], patterns = [] } = this.found
    write(this.status, this.statusText())
    draw(this.patterns, patterns.slice(0, PATTERNS_SHOWN), ([pattern, count]) => this.patternRow(pattern, count))
    if (this.isFiltered) draw(this.actions, [{ filter: this.filter, count: seqs.length }], ({ count }) => this.actionsForSelection(count))
    else draw(this.actions, ["all"], () => this.actionsForAll())
    this.showPage()
  }

  statusText() {
    const { detail, seqs, patterns, isCut } = this.found
    if (detail) return capital(detail)
    if (!seqs) return t`Searching…`
    const sentences = [t`${whole.format(seqs.length)} found at ${moment(this.foundAt)}.`]
    if (this.filter.pattern) sentences.push(t`Only this reason is selected: ${this.filter.pattern}`)
    if (patterns.length > PATTERNS_SHOWN) sentences.push(t`The ${PATTERNS_SHOWN} most frequent of ${whole.format(patterns.length)} reasons are shown.`)
    if (isCut) sentences.push(t`Only the oldest were searched. The command line searches all.`)
    return sentences.join(" ")
  }

  patternRow(pattern, count) {
    const choose = make("button", { type: "button", className: "pattern", onclick: () => this.select({ ...this.typedFilter, pattern }) }, pattern)
    return make("tr", {}, make("td", {}, choose), make("td", {}, whole.format(count)))
  }

  actionsForAll() {
    const { of } = this
    return [
      action(t`Redrive all`, of, () => this.change("letters_redrive"), "dlq redrive"),
      action(t`Drop all`, of, () => this.change("letters_drop"), "dlq drop", t`Drop all dead letters of ${groupName(of)}? ${DROPPED}`),
    ]
  }

  actionsForSelection(count) {
    if (!count) return []
    const { of } = this
    const number = whole.format(count)
    const options = Object.entries(this.filter).map(([name, value]) => `--${name} ${quoted(value)}`).join(" ")
    return [
      action(t`Redrive ${number} selected`, of, () => this.changeSelection("redrive"), `dlq redrive ${options}`),
      action(t`Drop ${number} selected`, of, () => this.changeSelection("drop"), `dlq drop ${options}`, t`Drop ${number} of the dead letters of ${groupName(of)}? ${DROPPED}`),
    ]
  }

  async change(operation, values) {
    const reply = await operate(this.of, operation, values)
    if (!reply.detail) await this.search()
    return reply
  }

  async changeSelection(verb) {
    const { done, detail } = await changeLetters(this.of, verb, this.found.seqs)
    const outcome = verb === "redrive" ? t`Redriven: ${whole.format(done)}.` : t`Dropped: ${whole.format(done)}.`
    write(this.outcome, `${outcome} ${capital(detail) ?? ""}`)
    await this.search()
  }

  /**
   * The seqs of the dead letters to list: the result of the search, or until there is one, the newest if there is no
   * filter.
   */
  get seqs() {
    if (this.found.seqs) return this.found.seqs
    return this.isFiltered ? [] : this.state.newest
  }

  showPage() {
    const { seqs } = this
    const pages = Math.max(1, Math.ceil(seqs.length / LETTERS_SHOWN))
    this.page = Math.min(this.page, pages - 1)
    this.pager.hidden = pages === 1
    this.newer.disabled = this.page === 0
    this.older.disabled = this.page === pages - 1
    write(this.position, t`Page ${whole.format(this.page + 1)} of ${whole.format(pages)}`)
    const end = seqs.length - this.page * LETTERS_SHOWN
    const present = [...this.list.children]
    const itemOf = (seq) => present.find((item) => item.dataset.seq === `${seq}`) ?? this.letterItem(seq)
    draw(this.list, seqs.slice(Math.max(0, end - LETTERS_SHOWN), end).reverse(), itemOf)
  }

  letterItem(seq) {
    const item = make("li", {}, t`Message ${seq}`)
    item.dataset.seq = seq
    const again = () => {
      delete item.dataset.seq
      drawn.delete(this.list)
    }
    this.readLetter(seq).then((found) => item.replaceChildren(visible(found)), again)
    return item
  }

  async readLetter(seq) {
    const { of } = this
    const reply = await request("messages", { filter: `$dead.${of.group}`, from: seq, count: 1, ...inLog(of.log) })
    if (reply.isUnanswered) throw new Error(reply.detail) // it is asked for again
    const letter = reply.messages?.find((message) => message.seq === seq)
    if (!letter) return `${t`Message ${seq}`}: ${reply.detail ?? t`retention has removed it`}`
    const only = { first: seq, last: seq }
    return make(
      "details", {},
      ...letterDetails(letter),
      action(t`Redrive`, of, () => this.change("letters_redrive", only), `dlq redrive --seq ${seq}`),
      action(t`Drop`, of, () => this.change("letters_drop", only), `dlq drop --seq ${seq}`, t`Drop this message? ${DROPPED}`),
    )
  }
}

/** Returns the elements that show a dead letter, with where it came from and why it is there. */
function letterDetails(letter) {
  const {
    "dead-group": _,
    "dead-topic": topic,
    "dead-reason": reason,
    "dead-deliveries": deliveries,
    "dead-time": originalNs,
    "dead-trace": trace,
    ...others
  } = letter.headers
  const soft = (text) => make("span", { className: "soft" }, text)
  const attempts = deliveries === "1" ? t`1 delivery` : t`${deliveries} deliveries`
  const parts = [make("summary", {}, soft(moment(letter.timestamp / 1e6)), nameSpan(topic ?? ""), soft(attempts), make("span", { className: "reason" }, reason))]
  if (trace) parts.push(make("p", { className: "headers" }, t`Stack trace, innermost call last`), make("pre", { className: "trace", tabIndex: 0 }, trace))
  if (originalNs > 0) parts.push(make("p", {}, t`Originally published: ${new Date(originalNs / 1e6).toLocaleString(locale)}`))
  return [...parts, ...messageDetails({ ...letter, topic, headers: others })]
}

function filterForm() {
  const text = (name, label) => make("label", {}, label, make("input", { name, autocomplete: "off", autocapitalize: "none", spellcheck: false }))
  const time = (name, label) => make("label", { className: "broad" }, label, make("input", { name, type: "datetime-local", step: 1 }))
  return make(
    "form", {},
    text("reason", t`Reason contains`),
    text("topic", t`Topic`),
    text("key", t`Key`),
    time("since", t`From local time`),
    time("until", t`Until local time`),
    make("button", {}, t`Search`),
    make("button", { type: "reset" }, t`Clear filter`),
  )
}

/**
 * Turns the form's values into the arguments of a search, which are also the options of the commands. A blank field is
 * no condition.
 */
function filterOf({ reason, topic, key, since, until }) {
  const filter = {}
  if (reason) filter.reason = reason
  if (topic) filter.topic = exactName(topic.trim())
  if (key) filter.key = key
  if (since) filter.since = new Date(since).toISOString()
  if (until) filter.until = new Date(until).toISOString()
  return filter
}
