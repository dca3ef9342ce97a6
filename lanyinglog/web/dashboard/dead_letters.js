// The dead letters of the groups that are shown: for each a filter, their reasons, and a page of them.
import { addressOf, fill, go, readAddress, replaceAddress } from "../address.js"
import { locale, t } from "../language.js"
import { inLog, known, request } from "./api.js"
import { adminTokenSteps, quoted } from "./commands.js"
import { $, draw, drawn, keep, kept, make, onSubmit, visible, write } from "./dom.js"
import { localTime, moment, whole } from "./format.js"
import { action, commandFor, groupName } from "./group_actions.js"
import { capital } from "./health.js"
import { changeAllLetters, changeLetters, findLetters, outcomeOf } from "./letter_selection.js"
import { messageDetails } from "./message.js"
import { exactName, nameSpan, readable, shownName } from "./names.js"

export const LETTERS_SHOWN = 10
const PATTERNS_SHOWN = 20
const LIVE_LETTERS_MAX = 1000 // more are searched again only on request, because the leader reads them all
const DROPPED = t`They will not be redelivered. They stay readable in their topic until retention removes them.`
const DROPPED_ONE = t`It will not be redelivered. It stays readable in its topic until retention removes it.`

const hasConditions = (filter) => Object.keys(filter).length > 0

/**
 * Draws a panel for each of `groups` that has dead letters, a `filter`, or the outcome of a change. They are sorted,
 * worst first, and may have `letter_seqs`, which are a few of the newest. Another `filter` object starts a new search, even if it is equal.
 */
export function showLetters(groups, filter) {
  const nameOf = (group) => `letters ${groupName(group)}`
  const panelOf = ({ group, log }) => keep(nameOf({ group, log }), () => new Panel({ group, log }))
  const failing = groups.filter((group) => group.letters > 0 || hasConditions(filter) || kept.get(nameOf(group))?.showsOutcome(filter))
  for (const group of failing) panelOf(group).update(group, filter, group === groups[0])
  draw($("letters"), failing.map(({ group, log }) => ({ group, log })), (group) => panelOf(group).element)
}

/** The part of the page for one group. */
class Panel {
  filter = {} // of the address
  found = {} // by the last search for this filter
  page = 0 // from the newest
  searching = null // an AbortController
  state = null // the group's count and newest seqs
  searchedState = null
  lastChange = null // its `outcome`, and for a redrive the `newestSeq` that was listed before it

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
      known.rights.admin ? "" : adminHint(),
      this.actions,
      this.outcome,
      this.list,
      this.pager,
      make("p", {}, topic, " · ", ...commandFor(of, "dlq list")),
    )
    onSubmit(this.form, (values) => this.goTo({ pattern: this.filter.pattern, ...filterOf(values) }))
    this.form.addEventListener("reset", () => this.goTo({}))
  }

  get isFiltered() {
    return hasConditions(this.filter)
  }

  get typedFilter() {
    return filterOf(Object.fromEntries(new FormData(this.form)))
  }

  get isStale() {
    return JSON.stringify(this.state) !== JSON.stringify(this.searchedState)
  }

  /** Whether the group has a dead letter that came after the last search. */
  get hasNewer() {
    const newestSeen = Math.max(this.searchedState.newest.at(-1) ?? 0, this.seqs.at(-1) ?? 0)
    return this.state.newest.at(-1) > newestSeen
  }

  showsOutcome(filter) {
    return this.element.isConnected && this.filter === filter && this.lastChange !== null
  }

  /** The value of `of` in an address that has a page of this panel. It is empty if the address names one group. */
  get nameInAddress() {
    return readAddress().values.group ? "" : `${this.of.log ?? "main"}:${this.of.group}`
  }

  /** The page that the address has for this panel, from 0. */
  get pageInAddress() {
    const { page, of = "" } = readAddress().values
    return of === this.nameInAddress && /^[1-9]\d*$/.test(page) ? page - 1 : 0
  }

  goTo(filter) {
    go("groups", { ...this.of, ...filter })
  }

  update({ letters, letter_seqs = [] }, filter, isWorst) {
    if (filter !== this.filter) fill(this.form, fieldsOf(filter))
    if (filter !== this.filter || !this.element.isConnected) {
      this.select(filter)
      this.element.open ||= isWorst || this.page > 0
    }
    this.state = { letters, newest: letter_seqs }
    const name = groupName(this.of)
    write(this.summary, letters === 1 ? t`1 dead letter of ${name}` : t`${whole.format(letters)} dead letters of ${name}`)
    this.refresh()
  }

  /**
   * Redraws an open panel, and searches again if it is live and has changed. A selection changes by itself only while
   * it is empty, so that its buttons act on what the viewer has seen.
   */
  refresh() {
    if (!this.element.open || this.searching) return
    const hasSelection = this.isFiltered && this.seqs.length > 0
    const isLive = !hasSelection && this.page === 0 && this.state.letters <= LIVE_LETTERS_MAX
    if (!this.searchedState || (isLive && this.isStale)) this.search()
    else this.show()
  }

  /** Forgets what was found and done, so that the next `refresh` searches with `filter`. */
  select(filter) {
    this.searching?.abort()
    this.searching = this.searchedState = this.lastChange = null
    this.filter = filter
    this.found = {}
    this.page = this.pageInAddress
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
    replaceAddress("groups", { ...readAddress().values, page: this.page && this.page + 1, of: this.page && this.nameInAddress })
    const [pressed, other] = pages > 0 ? [this.older, this.newer] : [this.newer, this.older]
    if (pressed.disabled) other.focus()
  }

  show() {
    const { seqs = [], patterns = [] } = this.found
    write(this.status, this.statusText())
    write(this.outcome, this.outcomeText())
    draw(this.patterns, patterns.slice(0, PATTERNS_SHOWN), ([pattern, count]) => this.patternRow(pattern, count))
    if (this.isFiltered) draw(this.actions, [{ options: this.commandOptions(), count: seqs.length }], (selection) => this.actionsForSelection(selection))
    else draw(this.actions, this.state.letters ? ["all"] : [], () => this.actionsForAll())
    this.showPage()
  }

  statusText() {
    const { detail, seqs, patterns = [], isCut } = this.found
    if (detail) return capital(detail)
    if (!seqs) return t`Searching…`
    const sentences = [t`${whole.format(seqs.length)} found at ${moment(this.foundAt)}.`]
    if (this.filter.message) sentences.push(t`Only the dead letter of message ${this.filter.message} is selected.`)
    else if (this.hasNewer) sentences.push(t`The group has newer dead letters. Search again to include them.`)
    if (this.filter.pattern) sentences.push(t`Only this reason is selected: ${this.filter.pattern}`)
    if (patterns.length > PATTERNS_SHOWN) sentences.push(t`The ${PATTERNS_SHOWN} most frequent of ${whole.format(patterns.length)} reasons are shown.`)
    if (isCut) sentences.push(t`Only the oldest were searched. The command line searches all.`)
    return sentences.join(" ")
  }

  outcomeText() {
    if (!this.lastChange) return ""
    const { outcome, newestSeq = Infinity } = this.lastChange
    const newer = this.seqs.filter((seq) => seq > newestSeq).length
    if (!newer) return outcome
    return t`${outcome} Dead again, or new since then: ${whole.format(newer)}.`
  }

  /** Returns the options with which a command selects the same dead letters. */
  commandOptions() {
    if (this.filter.message) return `--seq ${this.seqs[0]}`
    return Object.entries(this.filter).map(([name, value]) => `--${name} ${quoted(value)}`).join(" ")
  }

  patternRow(pattern, count) {
    const choose = make("button", { type: "button", className: "pattern", onclick: () => this.goTo({ ...this.typedFilter, pattern }) }, pattern)
    return make("tr", {}, make("td", {}, choose), make("td", {}, whole.format(count)))
  }

  actionsForAll() {
    const { of } = this
    const count = () => whole.format(this.state.letters)
    return [
      action(t`Redrive all`, of, () => this.changeAll("redrive"), "dlq redrive", () => t`Redrive all dead letters of ${groupName(of)} (${count()})? Its workers will run each of them again.`),
      action(t`Drop all`, of, () => this.changeAll("drop"), "dlq drop", () => t`Drop all dead letters of ${groupName(of)} (${count()})? ${DROPPED}`),
    ]
  }

  actionsForSelection({ options, count }) {
    if (!count) return []
    const { of } = this
    const number = whole.format(count)
    const dropped = count === 1 ? DROPPED_ONE : DROPPED
    return [
      action(t`Redrive ${number} selected`, of, () => this.change("redrive", this.seqs), `dlq redrive ${options}`),
      action(t`Drop ${number} selected`, of, () => this.change("drop", this.seqs), `dlq drop ${options}`, () => t`Drop ${number} of the dead letters of ${groupName(of)}? ${dropped}`),
    ]
  }

  changeAll(verb) {
    return this.report(verb, () => changeAllLetters(this.of, verb))
  }

  change(verb, seqs) {
    return this.report(verb, () => changeLetters(this.of, verb, seqs))
  }

  /** Runs `change`, shows what the leader has done, and searches again. */
  async report(verb, change) {
    const newestSeq = this.seqs.at(-1)
    this.lastChange = { outcome: t`Waiting for the leader` } // it keeps the panel, whose last dead letter may go
    this.show()
    const result = await change()
    this.lastChange = { outcome: outcomeOf(verb, result) }
    if (verb === "redrive") this.lastChange.newestSeq = newestSeq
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
    if (!this.found.seqs && this.page > 0) { // only the search knows what is on the address's page
      this.pager.hidden = true
      return draw(this.list, [], String)
    }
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
    return make(
      "details", {},
      ...letterDetails(letter),
      action(t`Redrive`, of, () => this.change("redrive", [seq]), `dlq redrive --seq ${seq}`),
      action(t`Drop`, of, () => this.change("drop", [seq]), `dlq drop --seq ${seq}`, () => t`Drop this message? ${DROPPED_ONE}`),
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
  const key = make("span", { className: "key", title: t`key` }, readable(letter.key ?? ""))
  const parts = [make("summary", {}, soft(moment(letter.timestamp / 1e6)), nameSpan(topic ?? ""), soft(attempts), key, make("span", { className: "reason" }, reason))]
  if (trace) parts.push(make("p", { className: "headers" }, t`Stack trace, innermost call last`), make("pre", { className: "trace", tabIndex: 0 }, trace))
  if (originalNs > 0) parts.push(make("p", {}, t`Originally published: ${new Date(originalNs / 1e6).toLocaleString(locale)}`))
  return [...parts, ...messageDetails({ ...letter, topic, headers: others })]
}

function adminHint() {
  const summary = make("summary", {}, t`Only a token with --admin gets buttons to redrive and drop. The commands below do the same.`)
  return make("details", { className: "steps" }, summary, ...adminTokenSteps())
}

function filterForm() {
  const text = (name, label, className = "") => make("label", { className }, label, make("input", { name, autocomplete: "off", autocapitalize: "none", spellcheck: false }))
  const time = (name, label) => make("label", { className: "broad" }, label, make("input", { name, type: "datetime-local", step: 1 }))
  return make(
    "form", {},
    text("reason", t`Reason contains`),
    text("topic", t`Topic`),
    text("key", t`Whole key`, "broad"),
    time("since", t`From local time`),
    time("until", t`Until local time`),
    make("button", {}, t`Search`),
    make("button", { type: "reset" }, t`Clear filter`),
  )
}

/** Returns the form's values for `filter`. It is the reverse of `filterOf`. */
function fieldsOf({ reason, topic = "", key, since, until }) {
  return { reason, topic: shownName(topic), key, since: since && localTime(since), until: until && localTime(until) }
}

/** Turns the form's values into a filter. A blank field is no condition. */
function filterOf({ reason, topic, key, since, until }) {
  const filter = {}
  if (reason) filter.reason = reason
  if (topic) filter.topic = exactName(topic.trim())
  if (key.trim()) filter.key = key.trim()
  if (since) filter.since = new Date(since).toISOString()
  if (until) filter.until = new Date(until).toISOString()
  return filter
}
