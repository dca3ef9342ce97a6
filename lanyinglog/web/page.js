// The dashboard. While it is visible, it polls the cluster's state once a second, and follows the log as server-sent
// events. All external input becomes text, never markup.

const POLL_MS = 1000
const TIMEOUT_MS = 6000 // a node may take 2 s to find out that another one is silent
const BIN_S = 5
const BINS = 120 // ten minutes
const SHOWN = 50
const EDGES_SHOWN = 12
const SEARCHED = 20_000 // how many recent messages a filter searches
const COUNT_MAX = 200 // messages shown between two polls: nobody reads faster
const LENGTH_MAX = 16 << 20
const EVENT_LENGTH_MAX = 7 << 20 // the largest message, if each byte becomes six characters

const $ = (id) => document.getElementById(id)
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 })
const rough = new Intl.NumberFormat("en", { maximumFractionDigits: 1 })
const short = (value) => (value < 100 ? rough : whole).format(value)
const DAY_MS = 86_400_000
/** The time of day, or the day if it was another one. */
const clock = (ms) =>
  Math.abs(Date.now() - ms) < DAY_MS ? new Date(ms).toLocaleTimeString("en-GB") : new Date(ms).toLocaleDateString("en-GB", { day: "numeric", month: "short" })
const sum = (values) => values.reduce((all, one) => all + one, 0)

/**
 * `child` with escapes for control characters, if it is text. A bidirectional control in a name would reorder what follows
 * it, such as a command. Line breaks stay, and so do the joiners where emoji, Persian and Indic scripts need them.
 * Elsewhere a joiner would only make one name look like another.
 */
const visible = (child) => (typeof child === "string" ? child.replaceAll(HIDDEN, escapeOf) : child)
const HIDDEN = /(?![\t\n\r]|(?<=[\p{sc=Arabic}\p{M}\p{ExtPict}\p{EMod}])[\u200c\u200d]|\u200d\p{M})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu
const hex = (number, digits) => number.toString(16).padStart(digits, "0")

function escapeOf(character) {
  const code = character.codePointAt(0)
  return code < 0x100 ? `\\x${hex(code, 2)}` : code < 0x10000 ? `\\u${hex(code, 4)}` : `\\U${hex(code, 8)}`
}

// Letters, marks and digits that are invisible, or look like a dot or a wildcard.
const MISLEADING = /[\p{DI}\u0660\u06f0\u119e\u1427\u1433\u318d\ua4f8-\ua4fb\ua78f\u{16f3f}\u{1d16d}]/u

/** `name` with its escaped letters and digits of other scripts decoded. This follows format/readable.py. */
const readable = (name) => name.replaceAll(/(?:%[89A-F][0-9A-F])+/g, readableRun)

function readableRun(run) {
  let isAfterLetter = false
  const shown = (one) => {
    isAfterLetter = (/[\p{L}\p{N}\uff08\uff09]/u.test(one) || (isAfterLetter && /\p{M}/u.test(one))) && !MISLEADING.test(one)
    return isAfterLetter ? one : encodeURIComponent(one)
  }
  try {
    return [...decodeURIComponent(run)].map(shown).join("")
  } catch {
    return run // it is not UTF-8
  }
}

const SPELLINGS_MAX = 10_000
const spellings = new Map() // what the page has shown, or a start of it up to a dot, and how that is spelt exactly

/** What to show for a topic, or for a key of `table`. One that would look like another stays exact. */
function shownName(name, table = "") {
  if (spellings.size > SPELLINGS_MAX) spellings.clear()
  if (!/%[89A-F]|[^ -~]/.test(name)) return name
  name.split(".").forEach((_, index, tokens) => {
    const start = tokens.slice(0, index + 1).join(".")
    const shown = `${table} ${readable(start)}`
    if (!spellings.has(shown) || readable(start) === start) spellings.set(shown, start)
  })
  return spellings.get(`${table} ${readable(name)}`) === name ? readable(name) : name
}

/** The reverse of `shownName`, for what was typed or pasted. */
function exactName(typed, table = "") {
  const tokens = typed.split(".")
  for (let count = tokens.length; count; count--) {
    const start = spellings.get(`${table} ${tokens.slice(0, count).join(".")}`)
    if (start) return [start, ...tokens.slice(count)].join(".")
  }
  return typed
}

const nameSpan = (name, table) => make("span", { title: visible(name) }, shownName(name, table))

/** An element. Strings among its children become text. */
function make(tag, properties, ...children) {
  const element = Object.assign(document.createElement(tag), properties)
  element.append(...children.map(visible))
  return element
}

const drawn = new Map()

/** Re-renders `element` only if `rows` have changed, so that a text selection survives. Focus is preserved. */
function draw(element, rows, toElements) {
  const key = JSON.stringify(rows)
  if (drawn.get(element) === key) return
  const focused = element.contains(document.activeElement) && document.activeElement
  element.replaceChildren(...rows.flatMap(toElements).map(visible))
  drawn.set(element, key)
  if (focused) (focused.isConnected ? focused : [...element.querySelectorAll("a")].find((one) => one.href === focused.href))?.focus()
}
const write = (element, text) => draw(element, [text ?? ""], String)

let storage = {} // for this tab, unless the browser forbids it
try {
  storage = sessionStorage
} catch {}

// The token is in the URL fragment, which browsers never send.
const token = new URLSearchParams(location.hash.slice(1)).get("token") ?? storage.token
const headers = token ? { authorization: `Bearer ${token}` } : {}
if (token) storage.token = token
if (location.hash) history.replaceState(null, "", location.pathname) // so that nobody copies it with the address
addEventListener("hashchange", () => location.reload())

// ------------------------------------------------------------------------------------------------------ the cluster
let cluster = null // the latest reply from v1/cluster
let answeredAt = 0

async function poll() {
  let answer, reply
  try {
    answer = await fetch("v1/cluster", { headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
    reply = await answer.json()
  } catch {
    return showUnreachable()
  }
  if (answer.ok) show(reply)
  else if (answer.status === 401) showHealth("offline", capital(reply.detail), "Append #token=TOKEN to this page's URL. lanyinglog token signs one.")
  else showHealth("offline", reply.detail, reply.advice)
}

function showUnreachable() {
  const text = `${cluster?.edge ?? cluster?.node ?? "The node"} has not answered${answeredAt ? ` since ${clock(answeredAt)}` : ""}`
  showHealth("offline", text, "The dashboard reconnects automatically.")
  const others = (cluster?.nodes ?? []).filter((one) => !isOwn(one) && pageOf(one))
  draw($("elsewhere"), others, (one) => ["Open the dashboard of ", nameOf(one), make("br")])
}

/** The address of another node's page. Only browsers on its own machine reach it. */
const pageOf = ({ client, web }) => web && /^(127\.|localhost:|\[::1\])/.test(client) && `http://${web}`

const isOwn = (one) => !cluster.edge && one.node === cluster.node
const nameOf = (one) => (!isOwn(one) && pageOf(one) ? make("a", { href: pageOf(one) }, one.node) : one.node)

const failedPanels = new Map() // name -> its finding

/** Runs `render`. If that fails, the headline says so until it succeeds, and the other panels are still drawn. */
async function panel(name, render) {
  try {
    await render()
    failedPanels.delete(name)
  } catch (error) {
    failedPanels.set(name, { found: `the dashboard can't show ${name}`, advice: `${error}` })
  }
}

function show(reply) {
  panel("the number of messages", () => count(reply))
  cluster = reply
  answeredAt = Date.now()
  write($("elsewhere"), "")
  write($("cluster"), reply.cluster)
  write($("from"), `served by ${reply.edge ?? reply.node}`)
  panel("the nodes", () => draw($("nodes"), reply.nodes, nodeRows))
  panel("MQTT", () => showMqtt(reply.nodes.filter((one) => one.mqtt?.sessions)))
  panel("the logs", () => showLogs(reply.logs ?? []))
  panel("the edges", () => showEdges(reply.edges ?? []))
  panel("the latency", () => showLatency(reply.way))
  panel("the consumer groups", () => showGroups(reply.groups))
  panel("the message rate", showRate)
  panel("the command to publish", showCommand)
  const problems = [...reply.findings.filter((one) => !one.ok), ...failedPanels.values()]
  const [first, ...others] = problems.map((one) => ({ ...one, advice: withServer(one.advice) }))
  if (first) showHealth("unhealthy", sentence(first), first.advice, others)
  else showHealth("healthy", "Healthy", sentence(reply.findings[0]) + unchecked(reply.groups_checked))
}

const unchecked = (count) =>
  count ? `. Only the first ${whole.format(count)} groups were checked; to check all, run ${commandLine("doctor")}` : ""

/** Shows the headline: the worst finding of `lanyinglog doctor`. Why a node is unreachable is left to its table row. */
function showHealth(state, text, advice, others = []) {
  const [first, ...rest] = text.replaceAll(/ \(\S+:\d+: [^)]*\)/g, "").split(/[.;] /).map(capital)
  document.documentElement.dataset.state = state
  document.title = visible(`${first} · lanyinglog`)
  draw($("sentence"), first.split(/(\(\S+:\d+\))/), (part, index) => (index % 2 ? make("small", {}, part) : part))
  write($("advice"), [...rest, capital(advice)].join(". "))
  draw($("others"), others, (one) => make("li", {}, sentence(one), make("p", {}, capital(one.advice))))
}

function sentence({ node, found }) {
  return node ? `${node}: ${found}` : capital(found)
}

/** Capitalises `text`, unless it begins with the name of a node or edge. */
const capital = (text) => text && ([...(cluster?.nodes ?? []), ...(cluster?.edges ?? [])].some((one) => text.startsWith(one.node)) ? text : text[0].toUpperCase() + text.slice(1))

function nodeRows(one) {
  const silent = one.role === "unreachable"
  const cells = silent
    ? [make("td", { className: "left mark", colSpan: 4 }, one.silent_since ? `no answer since ${clock(one.silent_since * 1000)}` : "no answer")]
    : [
        make("td", { className: one.role === "leader" ? "left leads" : "left" }, one.role),
        make("td", {}, whole.format(one.lag)),
        one.storage_full ? make("td", { className: "mark" }, "full") : make("td", {}, bytes(one.disk_free_bytes)),
        make("td", {}, one.connections == null ? "?" : whole.format(Math.max(0, one.connections - 1))), // one is this poll
      ]
  const row = make("tr", {}, make("td", { title: one.zone ? `zone ${one.zone}` : "" }, nameOf(one)), ...cells)
  const more = one.why ?? one.catch_up
  return more ? [row, make("tr", { className: "more" }, make("td", {}), make("td", { className: "left soft", colSpan: 4 }, more))] : [row]
}

function showLogs(logs) {
  $("with-logs").hidden = $("tail-log").hidden = !logs.length
  draw($("logs"), logs, logRows)
  write($("busiest"), logs.length ? "Busiest topics of main" : "Busiest topics")
  const { log } = $("tail").elements
  draw(log, logs.map((one) => one.log), (name) => make("option", { value: name }, name))
  if (logs.some((one) => one.log === tailLog)) log.value = tailLog
  else if (tailLog !== "main") restartTail() // its log was removed
}

function logRows(one) {
  const silent = one.nodes.filter((node) => node.role === "unreachable")
  const row = make(
    "tr", {},
    make("td", {}, one.log),
    make("td", { className: one.leader ? "left" : "left mark" }, one.leader ?? "none"),
    make("td", { className: silent.length ? "mark" : "" }, shareOf(one.nodes.length - silent.length, one.nodes.length)),
    make("td", {}, one.messages == null ? "?" : whole.format(one.messages)),
    make("td", {}, bytes(one.bytes)),
  )
  return silent.length ? [row, noteRow(5, "soft", silent.map(({ node, why }) => `${node}: ${why}`).join("; "))] : [row]
}

const shareOf = (some, all) => (some === all ? `${all}` : `${some} of ${all}`)

/** Of many edges, it shows those that need attention first. */
function showEdges(edges) {
  $("with-edges").hidden = !edges.length
  const isWell = (one) => one.state === "serving" && !one.late_s
  const isMany = edges.length > EDGES_SHOWN
  draw($("edges"), isMany ? [...edges].sort((a, b) => isWell(a) - isWell(b)).slice(0, EDGES_SHOWN) : edges, edgeRows)
  const total = `${EDGES_SHOWN} of ${edges.length} edges, which have ${whole.format(sum(edges.map((one) => one.clients ?? 0)))} clients. To list all: `
  draw($("all-edges"), isMany ? [total] : [], (text) => [text, ...command("status")])
}

function edgeRows(one) {
  const name = make("td", { title: `version ${one.version}` }, one.node)
  if (one.state === "vanished") return make("tr", {}, name, make("td", { className: "left mark", colSpan: 4 }, `no report for ${age(one.silent_s)}`))
  const row = make(
    "tr", {}, name,
    make("td", { className: one.state === "serving" ? "left" : "left mark" }, one.state),
    make("td", {}, shareOf(one.serving, one.processes)),
    make("td", { className: one.late_s ? "mark" : "" }, one.lag == null ? "?" : whole.format(one.lag)),
    make("td", {}, whole.format(one.clients)),
  )
  return one.problems.length ? [row, noteRow(5, "soft", one.problems.join("; "))] : [row]
}

/** Each node counts its own MQTT clients, and all sessions of the log. */
function showMqtt(nodes) {
  $("mqtt").hidden = !nodes.length
  const sessions = Math.max(0, ...nodes.map((one) => one.mqtt.sessions))
  const clients = nodes.map((one) => `${whole.format(one.mqtt.connections)} at ${one.node}`)
  const online = Math.max(0, ...nodes.map((one) => one.mqtt.sessions_online))
  if (cluster.edges) clients.push(`${whole.format(Math.max(0, online - sum(nodes.map((one) => one.mqtt.connections))))} at edges`)
  write($("mqtt"), `MQTT sessions: ${whole.format(sessions)}. Connected: ${clients.join(", ")}.`)
}

function bytes(count) {
  if (count == null) return "?"
  const power = Math.min(4, Math.floor(Math.log2(count + 1) / 10))
  const value = count / 1024 ** power
  return `${(value < 10 ? rough : whole).format(value)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`
}

// --------------------------------------------------------------------------------------------------------- the groups
/** Shows the groups that may need attention. Only the leader knows them. */
function showGroups(groups) {
  const rows = groups?.rows ?? []
  draw($("groups"), rows, groupRows)
  $("no-groups").hidden = groups?.rows.length !== 0
  $("all-groups").hidden = !groups?.more
  $("no-leader").hidden = groups !== null
  const failing = rows.filter((one) => one.letter_seqs?.length)
  draw($("letters"), failing.map(({ group, log }) => ({ group, log })), lettersOf)
  failing.forEach(showLetters)
}

/** Several logs may each have a group of one name. */
const groupName = ({ group, log }) => (log ? `${group} (log ${log})` : group)
const commandFor = ({ group, log = "main" }, subcommand) => command(cluster.logs ? `${subcommand} --log ${log}` : subcommand, group)

function groupRows(one) {
  const { paused, why: code, words: explanation } = one
  const isIdle = code === "nothing_new" && one.letters > 0
  const isEstimate = one.behind > 0 && !one.behind_exact
  const why = make("td", { className: "left soft", colSpan: 5 }, paused ? "paused" : isIdle ? "all other messages are acknowledged" : explanation)
  if (one.missed) why.append(`; retention removed up to ${whole.format(one.missed)} unprocessed messages, counting those of other topics`)
  if (paused) why.append(keep(`pause ${groupName(one)}`, () => action("Resume", one, "group_pause", { paused: false }, "group resume")))
  return [
    make(
      "tr", {},
      make("td", {}, groupName(one)),
      make("td", {}, `${isEstimate ? "≤ " : ""}${whole.format(one.behind)}`),
      make("td", {}, whole.format(one.held)),
      make("td", {}, one.oldest_s == null ? "" : age(one.oldest_s)),
      make("td", { className: one.letters ? "mark" : "" }, whole.format(one.letters)),
    ),
    make("tr", { className: "more" }, why),
  ]
}

function age(seconds) {
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]].find(([size]) => seconds >= size) ?? [1, "s"]
  return `${Math.floor(seconds / size)} ${unit}`
}

let isAdmin = false // whether the token has admin rights

/** A button that runs an operation on the group `of`, next to the equivalent command. */
function action(label, of, operation, more, subcommand, question) {
  const row = make("p", { className: "action" })
  const status = make("span", { role: "status" })
  const button = make("button", { type: "button" }, label)
  button.addEventListener("click", async () => {
    if (question && !confirm(visible(question))) return
    button.disabled = true
    const body = JSON.stringify({ group: of.group, ...more })
    const answer = await fetch(`v1/do/${operation}?${new URLSearchParams(inLog(of.log))}`, { method: "POST", headers, body }).catch(() => null)
    button.disabled = false
    write(status, answer?.ok ? "" : answer ? (await answer.json()).detail : "No response: try again")
  })
  row.append(isAdmin ? button : make("span", {}, label), make("span", {}, ...commandFor(of, subcommand), " ", status))
  return row
}

/** A shell command with a copy button. */
function command(subcommand, ...values) {
  const parts = commandLine(subcommand, ...values).split(/(--[a-z]+)/)
  const code = make("code", {}, ...parts.map((part, index) => (index % 2 ? make("span", { className: "option" }, part) : part)))
  const copy = make("button", { type: "button", className: "copy" }, "Copy")
  copy.addEventListener("click", async () => {
    await navigator.clipboard.writeText(code.textContent)
    write(copy, "Copied")
    setTimeout(() => write(copy, "Copy"), POLL_MS)
  })
  return navigator.clipboard ? [code, " ", copy] : [code]
}

const kept = new Map()

/** The element `name`, which stays the same while others around it change. So it can be clicked, and stays open. */
function keep(name, create) {
  if (!kept.has(name)) kept.set(name, create())
  return kept.get(name)
}

/** A part of the page for the dead letters of the group `of`. */
const lettersOf = (of) => keep(`letters ${groupName(of)}`, () => {
  const isIt = (one) => groupName(one) === groupName(of)
  const list = make(
    "details", { open: isIt(cluster.groups.rows[0]) }, // the worst of them
    make("summary", {}),
    action("Redrive all", of, "letters_redrive", {}, "dlq redrive"),
    action("Drop all", of, "letters_drop", {}, "dlq drop", `Drop all dead letters of ${groupName(of)}? ${DROPPED}`),
    make("ol", {}),
    make("p", {}, "Only the newest are shown. To list all: ", ...commandFor(of, "dlq list")),
  )
  list.addEventListener("toggle", () => showLetters(cluster.groups?.rows.find(isIt)))
  return list
})

const DROPPED = "They will not be redelivered. They stay readable in their topic until retention removes them."

function showLetters(one) {
  if (!one?.letter_seqs) return
  const list = lettersOf(one)
  const [summary, , , rows, rest] = list.children
  const known = [...rows.children]
  write(summary, `${whole.format(one.letters)} dead ${one.letters === 1 ? "letter" : "letters"} of ${groupName(one)}`)
  rest.hidden = one.letters <= one.letter_seqs.length
  const rowOf = (seq) => known.find((row) => row.dataset.seq === `${seq}`) ?? letterOf(one, seq, rows)
  if (list.open) draw(rows, [...one.letter_seqs].reverse(), rowOf)
}

/** A dead letter: where it came from, and why it is there. */
function letterOf(of, seq, rows) {
  const row = make("li", {}, `Message ${seq}`)
  row.dataset.seq = seq
  const again = () => {
    delete row.dataset.seq
    drawn.delete(rows)
  }
  readLetter(of, seq).then((found) => row.replaceChildren(visible(found)), again)
  return row
}

/** The JSON of an answer with one message, or a problem if that message is oversized. */
async function boundedJson(answer) {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader()
  let text = ""
  while (text.length <= EVENT_LENGTH_MAX) {
    const { value, done } = await reader.read()
    if (done) return JSON.parse(text)
    text += value
  }
  await reader.cancel()
  return { detail: "it is too large to show here" }
}

/** The parameter that confines a read to one log, in which its seqs count. */
const inLog = (log = "main") => (cluster.logs ? { log } : {})

async function readLetter(of, seq) {
  const { group, log } = of
  const answer = await fetch(`v1/messages?${new URLSearchParams({ filter: `$dead.${group}`, from: seq, count: 1, ...inLog(log) })}`, { headers })
  const reply = await boundedJson(answer)
  const letter = reply.messages?.find((one) => one.seq === seq)
  if (!letter) return `Message ${seq}: ${reply.detail ?? "retention has removed it"}`
  const { "dead-group": _, "dead-topic": topic, "dead-reason": reason, "dead-deliveries": deliveries, ...others } = letter.headers
  const few = [nameSpan(topic ?? ""), make("span", { className: "soft" }, `${deliveries} ${deliveries === "1" ? "delivery" : "deliveries"}`)]
  return make(
    "details", {},
    make("summary", {}, make("span", { className: "soft" }, clock(letter.timestamp / 1e6)), ...few, make("span", { className: "reason" }, reason)),
    ...messageDetails({ ...letter, topic, headers: others }),
    action("Redrive", of, "letters_redrive", { first: seq, last: seq }, `dlq redrive --seq ${seq}`),
    action("Drop", of, "letters_drop", { first: seq, last: seq }, `dlq drop --seq ${seq}`, `Drop this message? ${DROPPED}`),
  )
}

// -------------------------------------------------------------------------------------------------------- the chart
let bins = [] // {at, count, seconds, topics}, the newest last
let newest = new Map() // the highest seq that any node has reported, by log

/** Counts the messages since the last poll. Their topics are estimated from the node's sample. */
function count(reply) {
  const before = newest
  newest = new Map((reply.logs ?? []).map((one) => [one.log, one.last_seq])).set("main", Math.max(...reply.nodes.map((one) => one.last_seq)))
  if (cluster?.cluster !== reply.cluster) {
    bins = JSON.parse(storage[`chart ${reply.cluster}`] ?? "[]")
    return
  }
  for (const [log, seq] of before) if (newest.has(log) && newest.get(log) < seq) newest.set(log, seq) // a restarted node may be behind at first
  if (reply.time <= cluster.time) return
  const at = Math.floor(reply.time / BIN_S)
  const came = (log) => newest.get(log) - (before.get(log) ?? newest.get(log))
  if (bins.at(-1)?.at !== at) bins.push({ at, count: 0, seconds: 0, topics: [] })
  const bin = bins.at(-1)
  bin.count += sum([...newest.keys()].map(came))
  bin.seconds += reply.time - cluster.time
  const share = came("main") / reply.sampled
  bin.topics = totals([bin.topics, Object.entries(reply.topics).map(([topic, part]) => [topic, part * share])])
}

/** Merges lists of [topic, count]. A plain object would not do: a topic may be called constructor or __proto__. */
function totals(lists) {
  const all = new Map()
  for (const [topic, part] of lists.flat()) all.set(topic, (all.get(topic) ?? 0) + part)
  return [...all]
}

function showRate() {
  const rate = (some) => sum(some.map((one) => one.count)) / (sum(some.map((one) => one.seconds)) || 1)
  const now = Math.floor(cluster.time / BIN_S)
  bins = bins.filter((one) => one.at > now - BINS)
  const peak = Math.max(0, ...bins.map((one) => rate([one])))
  write($("rate"), short(rate(bins.slice(-2))))
  const total = sum([...newest.values()])
  write($("total"), `${whole.format(total)} in total${cluster.logs ? `, in ${cluster.logs.length} logs` : topicCount(cluster.topic_count)}`)
  const isWhole = bins[0]?.at <= now - BINS + 1 // the page knows nothing of the time before it was opened
  const quiet = cluster.last_message_time && !cluster.logs ? `last message: ${clock(cluster.last_message_time * 1000)}` : total ? "" : "none yet"
  write($("peak"), peak ? `peak ${short(peak)}${isWhole ? "" : " since opening"}` : quiet)
  draw($("chart"), bins.filter((one) => one.count).map((one) => [BINS - 1 + one.at - now, rate([one]) / peak]), bar)
  const topics = totals(bins.map((one) => one.topics))
  const busiest = topics.sort((a, b) => b[1] - a[1]).slice(0, 5)
  draw($("topics"), busiest.map(([name, part]) => [name, Math.round(part), part / busiest[0][1]]), topicRow)
  draw($("known"), topics.map(([name]) => name).sort().slice(0, 50), (name) => make("option", { value: shownName(name) }))
}

/** A node estimates the number of topics if there are many. */
function topicCount(topics) {
  if (!topics?.count) return ""
  const count = topics.is_exact ? whole.format(topics.count) : `about ${whole.format(topics.count.toPrecision(2))}`
  return `; ${count} ${topics.count === 1 ? "topic" : "topics"}`
}

function bar([index, part]) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", "rect")
  const height = Math.max(1, 80 * part)
  const box = { x: (index * 600) / BINS, y: 80 - height, width: 600 / BINS - 1, height }
  for (const [name, value] of Object.entries(box)) element.setAttribute(name, value)
  return element
}

function topicRow([name, messages, part]) {
  const row = make("li", {}, nameSpan(name), make("span", {}, whole.format(messages)))
  row.style.setProperty("--part", `${100 * part}%`)
  return row
}

// --------------------------------------------------------------------------------------------------- latency by stage
const STAGES = { queue: "Queue", sync: "Leader sync", raft: "Replication", deliver: "Fan-out" }

/** Shows the stages of recent messages as a waterfall, with advice for the bottleneck. */
function showLatency(latency) {
  $("latency").hidden = !latency
  $("no-latency").hidden = Boolean(latency)
  if (!latency) return
  const all = sum(Object.values(latency.stages).map((one) => one.ms))
  write($("took"), milliseconds(all))
  draw($("cause"), [`Mostly, ${latency.found}. `, `To make it faster, ${latency.advice}.`], (text) => make("span", {}, text))
  let end = 0
  const rows = Object.entries(latency.stages).map(([name, one]) => [name, one, end, (end += one.ms / all), name === latency.blamed])
  draw($("stages"), rows, stageRow)
}

const milliseconds = (ms) => `${(ms < 10 ? rough : whole).format(ms)} ms`

function stageRow([name, { ms, ms_99 }, from, to, isBottleneck]) {
  const part = make("td", { className: "part", title: `${whole.format(100 * (to - from))} %` })
  part.style.setProperty("--from", `${100 * from}%`)
  part.style.setProperty("--to", `${100 * to}%`)
  const times = ms === null
    ? [make("td", { className: "soft", colSpan: 2 }, "no samples")]
    : [make("td", {}, milliseconds(ms)), make("td", { className: "soft" }, milliseconds(ms_99))]
  return make("tr", { className: isBottleneck ? "blamed" : "" }, make("td", {}, STAGES[name]), part, ...times)
}

// ------------------------------------------------------------------------------------------------------- the tables
const TABLES_MS = 5000
const TABLES_SHOWN = 8
let tablesAskedAt = 0
let nextRows = null // the arguments of `showRows` for the next page
let lastScan = 0 // only the reply to the newest request is shown

/** The JSON of a GET. A failure has `detail`. */
const getJson = (address) =>
  fetch(address, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
    .then((answer) => answer.json())
    .catch(() => ({ detail: "no response: try again" }))

/** Shows the largest tables, the application's own first. The node keeps their sizes, so this reads no rows. */
async function showTables() {
  tablesAskedAt = Date.now()
  const { rows, detail } = await getJson("v1/tables")
  if (!rows) return draw($("about-tables"), [capital(detail)], String)
  draw($("known-tables"), rows.map((one) => one.table), (name) => make("option", { value: name }))
  const isOfPush = (one) => one.table.startsWith("push.")
  panel("push", () => showPush(rows.some(isOfPush)))
  const largest = rows.sort((a, b) => isOfPush(a) - isOfPush(b) || b.bytes - a.bytes).slice(0, TABLES_SHOWN)
  draw($("tables"), largest.sort((a, b) => a.table.localeCompare(b.table)), tableRow)
  const hints = rows.length > TABLES_SHOWN
    ? [[`${TABLES_SHOWN} of ${whole.format(rows.length)}. To list all: `, "table list"]]
    : rows.length ? [] : [["None yet. A table keeps the newest value for each key: ", "table put", "prices", "EUR", "1.08"]]
  draw($("about-tables"), hints, ([text, ...argv]) => [text, ...command(...argv)])
}

function tableRow({ table, rows, bytes: size }) {
  const open = keep(`table ${table}`, () => make("button", { type: "button", onclick: () => showRows(table, "") }, table))
  return make("tr", {}, make("td", {}, open), make("td", {}, whole.format(rows)), make("td", {}, bytes(size)))
}

/** Shows one page of rows, which the node has filtered by the viewer's rights. */
async function showRows(table, prefix, after = "") {
  const { elements } = $("scan")
  elements.table.value = table
  elements.prefix.value = prefix
  const mine = ++lastScan
  const page = await getJson(`v1/tables/${encodeURIComponent(table)}?${new URLSearchParams({ prefix, after, count: SHOWN })}`)
  if (mine !== lastScan) return
  $("rows").replaceChildren(...(page.rows ?? []).map((row) => rowItem(row, table)))
  nextRows = page.after && [table, prefix, page.after]
  $("next-rows").hidden = !nextRows
  const counted = () => `${page.rows.length || "No"} ${page.rows.length === 1 ? "row" : "rows"} as of message ${whole.format(page.seq)}`
  write($("about-rows"), page.rows ? counted() : capital(page.detail))
}

function rowItem({ key, seq, time, headers, value, value_b64 }, table) {
  const summary = make("summary", {}, nameSpan(key, table), make("span", { className: "text" }, (value ?? value_b64).slice(0, 200)))
  const details = make("details", {}, summary)
  const more = () => details.append(...messageDetails({ key, time, headers, payload: value, payload_b64: value_b64 }, { seq: `${seq}` }))
  details.addEventListener("toggle", more, { once: true })
  return make("li", {}, details)
}

// ------------------------------------------------------------------------------------------------------------- push
const WEBHOOKS_SHOWN = 8
const BROADCASTS_SHOWN = 3

/** Shows providers, webhooks and broadcasts, each only if there are any. A cluster without push is not even asked. */
async function showPush(isUsed) {
  const replies = isUsed ? await Promise.all([getJson("v1/push/status"), getJson(`v1/push/broadcasts?count=${BROADCASTS_SHOWN}`)]) : []
  const failure = replies.find((one) => one.detail)
  write($("about-push"), failure && `The figures of push are not current: ${failure.detail}`)
  if (failure) return
  const { providers = [], webhooks = [], broadcasts = [] } = Object.assign({}, ...replies)
  const needy = (one) => one.needs_attention || one.letters > 0 || one.missed > 0
  const worst = webhooks.sort((a, b) => needy(b) - needy(a)).slice(0, WEBHOOKS_SHOWN)
  for (const [id, rows, toRows] of [["providers", providers, providerRows], ["webhooks", worst, webhookRows], ["broadcasts", broadcasts, broadcastRows]]) {
    $(`push-${id}`).hidden = !rows.length
    draw($(id), rows, toRows)
  }
  const hints = webhooks.length > WEBHOOKS_SHOWN ? [`${WEBHOOKS_SHOWN} of ${webhooks.length}. To list all: `] : []
  draw($("all-webhooks"), hints, (text) => [text, ...command("webhook list")])
}

const countCell = (count = 0, isBad = false) => make("td", { className: isBad && count ? "mark" : "" }, whole.format(count))
const noteRow = (columns, className, ...parts) => make("tr", { className: "more" }, make("td", { className: `left ${className}`, colSpan: columns }, ...parts))
/** Rounds down, so that 100 % means no failure. */
const percent = (share) => `${rough.format(Math.floor(1000 * share + 1e-9) / 10)} %`

function outcomeCells({ success_rate: rate, delay_p50_s, delay_p99_s }) {
  const delay = (seconds) => (seconds == null ? "" : seconds < 1 ? milliseconds(1000 * seconds) : seconds < 60 ? `${seconds} s` : age(seconds))
  return [make("td", {}, rate == null ? "" : percent(rate)), make("td", {}, delay(delay_p50_s)), make("td", { className: "soft" }, delay(delay_p99_s))]
}

function providerRows(one) {
  const { sent, delivered, opened, failed, retried, held } = one.counts
  const kind = one.provider_kind && one.provider_kind !== one.name ? [" ", make("span", { className: "soft" }, one.provider_kind)] : []
  const row = make("tr", {}, make("td", {}, one.name, ...kind), ...[sent, delivered, opened].map((count) => countCell(count)), ...outcomeCells(one))
  const failures = Object.entries({ failed, retried, held }).flatMap(([word, count]) => (count ? `${whole.format(count)} ${word}` : []))
  const quotas = (one.quotas ?? []).map(({ scope, until, reason }) => noteRow(7, "soft", `holds ${scope} until ${clock(until * 1000).replace(/:\d\d$/, "")}: ${reason}`))
  if (one.problem) return [row, noteRow(7, "soft mark", [one.detail, ...failures].join("; ")), ...quotas]
  return failures.length ? [row, noteRow(7, "soft", failures.join(", ")), ...quotas] : [row, ...quotas]
}

function webhookRows(one) {
  const counts = [countCell(one.counts.sent), countCell(one.behind), countCell(one.letters, true)]
  const row = make("tr", {}, make("td", {}, one.name), ...counts, ...outcomeCells(one))
  const rows = [row]
  if (!["nothing_new", "working"].includes(one.why)) rows.push(noteRow(7, one.needs_attention ? "soft mark" : "soft", one.words))
  if (one.missed) rows.push(noteRow(7, "soft mark", `retention removed up to ${whole.format(one.missed)} undelivered messages, counting those of other topics`))
  const limits = [one.concurrency && `${one.concurrency} at a time`, one.rate && `${one.rate} a second`].filter(Boolean)
  if (limits.length) rows.push(noteRow(7, "soft", `at most ${limits.join(", and ")}`))
  if (one.retrying && one.why !== "paused") {
    rows.push(noteRow(7, "soft", "To see why: ", ...command("webhook attempts", one.name)))
    rows.push(noteRow(7, "soft", "To try now: ", ...command("webhook retry", one.name)))
  }
  return rows
}

function broadcastRows(one) {
  let state = one.waits_until ? `${one.state} until ${clock(one.waits_until * 1000).replace(/:\d\d$/, "")}` : one.state
  if (one.state === "scheduled") state = `scheduled for ${new Date(one.at * 1000).toLocaleString([], { dateStyle: "medium", timeStyle: "short" })}`
  const users = one.members != null && one.released < one.selected ? `${whole.format(one.released)} of ${whole.format(one.selected)}` : whole.format(one.released)
  const cells = [make("td", { className: "left state" }, state), make("td", {}, users), ...[one.sent, one.delivered, one.opened].map((count) => countCell(count))]
  const variants = one.variants.map(({ title, users, opened }, index) => {
    const result = `: ${whole.format(opened)} of ${whole.format(users)} opened${index === one.best ? ", chosen" : ""}`
    return make("div", {}, make("bdi", {}, `“${title}”`), one.variants.length > 1 ? result : "")
  })
  const row = make("tr", {}, make("td", { title: one.id }, one.audience === "*" ? "all users" : one.audience), ...cells)
  return [row, noteRow(6, "soft", ...variants, one.lift ? liftOf(one.lift) : "")]
}

function liftOf({ verdict, estimate, low, high }) {
  const signed = (share) => `${share < 0 ? "−" : "+"}${rough.format(100 * Math.abs(share))} %`
  return `Lift: ${verdict}${estimate == null ? "" : `; ${signed(estimate)} opens, 95 % interval ${signed(low)} to ${signed(high)}`}`
}

// ------------------------------------------------------------------------------------------------------- publishing
/** `text` as one word of a shell. This and `commandLine` follow format/escaping.py. */
function quoted(text) {
  if (/^[\w./:@+,-][\w./:@+,%=-]*$/.test(text)) return text
  const inBytes = (hidden) => [...new TextEncoder().encode(hidden)].map((byte) => `\\x${hex(byte, 2)}`).join("")
  const runs = /(['\\])|((?:(?! )[\p{C}\p{Z}])+)|(?: |[^'\\\p{C}\p{Z}])+/gu
  return text.replaceAll(runs, (run, special, hidden) => (special ? `\\${run}` : hidden ? `$'${inBytes(run)}'` : `'${run}'`)) || "''"
}

/** The --server option for this cluster, or "" if it is the default. */
function serverOption() {
  const nodes = cluster?.nodes.filter((one) => one.client) ?? []
  const client = (nodes.find((one) => one.node === cluster.node) ?? nodes[0])?.client ?? "127.0.0.1:7420" // an edge is no node
  return client === "127.0.0.1:7420" ? "" : ` --server ${quoted(client)}`
}

/** A command for this cluster. After -- a value may begin with -, such as -5. The message - always means standard input. */
function commandLine(subcommand, ...values) {
  const input = subcommand === "publish" && values[1] === "-" ? ["printf %s - |"] : []
  const endOfOptions = values.some((one) => one[0] === "-") ? ["--"] : []
  return [...input, `lanyinglog ${subcommand}${serverOption()}`, ...endOfOptions, ...values.map(quoted)].join(" ")
}

/** `advice` whose commands are for this cluster. A quoted name is left as it is. */
const withServer = (advice) =>
  advice?.replaceAll(/ '[^']*'|lanyinglog ((dlq|group|key|log|mqtt|table|user|webhook) [a-z-]+|cluster transfer|provider test|pusher)/g, (found, verb) => found + (verb ? serverOption() : ""))

function showCommand() {
  for (const [id, text] of [["first-worker", "subscribe hello --group greeters"], ["list-groups", "group list"]]) {
    draw($(id), [commandLine(text)], () => command(text))
  }
  const { topic, message } = $("publish").elements
  const values = [exactName(topic.value), message.value]
  draw($("command"), [commandLine("publish", ...values)], () => command("publish", ...values))
}

async function publish(event) {
  event.preventDefault()
  const { topic, message } = event.target.elements
  write($("result"), "Waiting for the acknowledgement")
  resume()
  try {
    const answer = await fetch(`v1/topics/${encodeURIComponent(exactName(topic.value))}`, { method: "POST", headers, body: message.value })
    const reply = await answer.json()
    const stored = () => `Message ${whole.format(reply.first_seq)} acknowledged: on disk on a majority of the nodes after ${whole.format(reply.seconds * 1000)} ms`
    write($("result"), answer.ok ? stored() : `${reply.outcome === "definite" ? "Not stored" : "Outcome unknown"}: ${reply.detail}: ${reply.advice}`)
  } catch {
    write($("result"), "No response. The message may be stored: check before you publish it again")
  }
}

// ---------------------------------------------------------------------------------------------------- the live tail
let source = null // the stream's AbortController, or null without a stream
let filter = ">" // the applied filter, not the input's current text
let tailLog = "main"
let after = 0 // the last seq that was shown or skipped
let lastEventId = "" // its event id, if it was shown
let taken = 0
let length = 0
let arrived = []
let isPaused = false

const tailed = () => (tailLog !== "main" && cluster.logs?.find((one) => one.log === tailLog)) || cluster

/** Keeps the stream open only while it is visible and not paused. */
function syncStream() {
  taken = length = 0
  const isWanted = cluster && !document.hidden && !isPaused && !$("messages").querySelector("[open]")
  if (!isWanted) stop()
  else if (!source) follow()
  const { pause } = $("tail").elements
  write(pause, cluster && !isWanted ? "Resume" : "Pause")
  $("tail").className = cluster && !isWanted ? "paused" : ""
}

function stop() {
  source?.abort()
  source = null
}

/** Follows the log until the stream ends. The next poll reconnects. */
async function follow() {
  const mine = (source = new AbortController())
  const address = `v1/stream?${new URLSearchParams({ filter, from: after + 1, ...inLog(tailLog) })}`
  const more = { headers: { ...headers, ...(lastEventId && { "last-event-id": lastEventId }) }, signal: mine.signal }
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
    if (rest.length > EVENT_LENGTH_MAX && source === mine) return skipOversized(rest)
  }
}

/** Skips an oversized message from an earlier release, whose event would freeze the page. */
function skipOversized(event) {
  lastEventId = /^id: (.*)/m.exec(event)[1]
  after = parseInt(lastEventId)
  add(make("li", { className: "note" }, `Message ${whole.format(after)} is too large to show here`))
  stop()
}

function onEvent(text) {
  const { event, id, data } = Object.fromEntries(text.split("\n").map((line) => line.split(/: (.*)/s)))
  if (!data) return
  const reply = JSON.parse(data)
  if (event === "lost") {
    const range = `${whole.format(reply.first_seq)} to ${whole.format(reply.last_seq)}`
    add(make("li", { className: "note" }, reply.message ? `Messages ${range} can't be read: ${reply.message}` : `Retention has removed messages ${range}`))
  } else if (event === "rewound") {
    after = reply.shared
    lastEventId = ""
    add(make("li", { className: "note" }, reply.message))
  } else {
    after = reply.seq
    lastEventId = id
    add(messageRow(reply))
    throttle(data.length)
  }
}

/** Skips messages that arrive faster than anyone can read. */
function throttle(size) {
  taken += 1
  length += size
  if (taken < COUNT_MAX && length < LENGTH_MAX) return
  stop() // until the next poll, which is at most a second away
  const next = tailed().last_seq - SHOWN
  if (next <= after) return
  add(make("li", { className: "note" }, `Skipped up to ${whole.format(next - after)} messages: too many to display`))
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
}

function messageRow(one) {
  const text = one.payload ?? one.payload_b64
  const summary = make(
    "summary", {},
    make("span", { className: "soft" }, clock(one.timestamp / 1e6)),
    nameSpan(one.topic),
    make("span", { className: "text" }, text.slice(0, 200)),
    make("span", { className: "soft" }, whole.format(one.seq)),
  )
  const details = make("details", {}, summary)
  details.addEventListener("toggle", () => {
    if (details.childElementCount === 1) details.append(...messageDetails(one))
    syncStream()
  })
  return make("li", { className: Math.abs(Date.now() - one.timestamp / 1e6) < 5000 ? "new" : "" }, details)
}

function messageDetails(one, more = {}) {
  const { topic, time, key, key_b64, headers, payload, payload_b64 } = one
  const fields = Object.entries({ topic, time, key: key ?? key_b64, ...more })
  const rows = [...fields, ...Object.entries(headers ?? {})].filter(([, value]) => value != null)
  return [
    make("dl", {}, ...rows.flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value)])),
    make("pre", {}, payload ?? `${payload_b64}\n(binary payload, shown in base64)`),
  ]
}

function resume() {
  isPaused = false
  for (const one of $("messages").querySelectorAll("[open]")) one.open = false
  syncStream()
}

/** Restarts the tail with the newest messages that match the current filter. */
function restartTail() {
  stop()
  $("messages").replaceChildren()
  filter = $("tail").elements.filter.value = exactName($("tail").elements.filter.value)
  storage.filter = filter
  tailLog = $("tail").elements.log.value || "main"
  const back = filter === ">" ? SHOWN : SEARCHED
  after = Math.max(tailed().first_seq - 1, tailed().last_seq - back)
  lastEventId = ""
  resume()
}

// ---------------------------------------------------------------------------------------------------------- startup
$("tail").elements.filter.value = storage.filter ?? filter // survives a reload
$("publish").addEventListener("submit", publish)
$("publish").addEventListener("input", showCommand)
$("tail").addEventListener("submit", (event) => {
  event.preventDefault()
  if (cluster) restartTail()
})
$("tail").elements.log.addEventListener("change", restartTail)
$("tail").elements.pause.addEventListener("click", () => {
  if ($("tail").className) return filter === $("tail").elements.filter.value ? resume() : restartTail()
  isPaused = true
  syncStream()
})
$("scan").addEventListener("submit", (event) => {
  event.preventDefault()
  const { table, prefix } = event.target.elements
  showRows(table.value, exactName(prefix.value, table.value))
})
$("next-rows").addEventListener("click", () => showRows(...nextRows))
document.addEventListener("visibilitychange", syncStream)
addEventListener("pagehide", () => cluster && (storage[`chart ${cluster.cluster}`] = JSON.stringify(bins)))

fetch("v1/rights", { headers }).then(async (answer) => {
  isAdmin = (await answer.json()).admin === true
  for (const known of [drawn, kept]) known.clear() // re-render with buttons
}, () => {})

while (true) {
  if (!document.hidden) {
    const isFirst = !cluster
    await poll().catch((error) => showHealth("offline", "Dashboard error", `${error}`))
    if (isFirst && cluster) restartTail()
    else syncStream()
    if (Date.now() - tablesAskedAt >= TABLES_MS) panel("the tables", showTables)
  }
  await new Promise((go) => setTimeout(go, POLL_MS))
}
