// The overview: nodes, logs and edges, the rate of messages, and their latency by stage.
import { stateName, t } from "../language.js"
import { known } from "./api.js"
import { command } from "./commands.js"
import { $, draw, make, noteRow, write } from "./dom.js"
import { age, bytes, clock, milliseconds, shareOf, sum, whole } from "./format.js"
import { nameOf, panel } from "./health.js"
import { showRate } from "./rate.js"

const EDGES_SHOWN = 6

export function refresh({ nodes, logs = [], edges = [], way }) {
  panel(t`the nodes`, () => draw($("nodes"), nodes, nodeRows))
  panel("MQTT", () => showMqtt(nodes.filter((one) => one.mqtt?.sessions)))
  panel(t`the logs`, () => showLogs(logs))
  panel(t`the edges`, () => showEdges(edges))
  panel(t`the latency`, () => showLatency(way))
  panel(t`the message rate`, showRate)
}

function nodeRows(one) {
  const silent = one.role === "unreachable"
  const cells = silent
    ? [make("td", { className: "left mark", colSpan: 4 }, one.silent_since ? t`no answer since ${clock(one.silent_since * 1000)}` : t`no answer`)]
    : [
        make("td", { className: one.role === "leader" ? "left leads" : "left" }, stateName(one.role)),
        make("td", {}, whole.format(one.lag)),
        one.storage_full ? make("td", { className: "mark" }, t`full`) : make("td", {}, bytes(one.disk_free_bytes)),
        make("td", {}, one.connections == null ? "?" : whole.format(Math.max(0, one.connections - 1))), // one is this poll
      ]
  const row = make("tr", {}, make("td", { title: one.zone ? t`zone ${one.zone}` : "" }, nameOf(one)), ...cells)
  const more = one.why ?? one.catch_up
  return more ? [row, make("tr", { className: "more" }, make("td", {}), make("td", { className: "left soft", colSpan: 4 }, more))] : [row]
}

function showLogs(logs) {
  $("with-logs").hidden = !logs.length
  draw($("logs"), logs, logRows)
}

function logRows(one) {
  const silent = one.nodes.filter((node) => node.role === "unreachable")
  const row = make(
    "tr", {},
    make("td", {}, one.log),
    make("td", { className: one.leader ? "left" : "left mark" }, one.leader ?? t`none`),
    make("td", { className: silent.length ? "mark" : "" }, shareOf(one.nodes.length - silent.length, one.nodes.length)),
    make("td", {}, one.messages == null ? "?" : whole.format(one.messages)),
    make("td", {}, bytes(one.bytes)),
  )
  return silent.length ? [row, noteRow(5, "soft", silent.map(({ node, why }) => `${node}: ${why}`).join("; "))] : [row]
}

/** Of many edges, it shows those that need attention first. */
function showEdges(edges) {
  $("with-edges").hidden = !edges.length
  const isWell = (one) => one.state === "serving" && !one.late_s
  const isMany = edges.length > EDGES_SHOWN
  draw($("edges"), isMany ? [...edges].sort((a, b) => isWell(a) - isWell(b)).slice(0, EDGES_SHOWN) : edges, edgeRows)
  const total = t`${EDGES_SHOWN} of ${edges.length} edges, which have ${whole.format(sum(edges.map((one) => one.clients ?? 0)))} clients. To list all:`
  draw($("all-edges"), isMany ? [total] : [], (text) => [text, " ", ...command("status")])
}

function edgeRows(one) {
  const name = make("td", { title: t`version ${one.version}` }, one.node)
  if (one.state === "vanished") return make("tr", {}, name, make("td", { className: "left mark", colSpan: 4 }, t`no report for ${age(one.silent_s)}`))
  const row = make(
    "tr", {}, name,
    make("td", { className: one.state === "serving" ? "left" : "left mark" }, stateName(one.state)),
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
  const clients = nodes.map((one) => t`${whole.format(one.mqtt.connections)} at ${one.node}`)
  const online = Math.max(0, ...nodes.map((one) => one.mqtt.sessions_online))
  const atNodes = sum(nodes.map((one) => one.mqtt.connections))
  if (known.cluster.edges) clients.push(t`${whole.format(Math.max(0, online - atNodes))} at edges`)
  write($("mqtt"), t`MQTT sessions: ${whole.format(sessions)}. Connected: ${clients.join(", ")}.`)
}

const STAGES = { queue: t`Queue`, sync: t`Leader sync`, raft: t`Replication`, deliver: t`Fan-out` }

/** Shows the stages of recent messages as a waterfall, with advice for the bottleneck. */
function showLatency(latency) {
  $("latency").hidden = !latency
  $("no-latency").hidden = Boolean(latency)
  if (!latency) return
  const all = sum(Object.values(latency.stages).map((one) => one.ms))
  write($("took"), milliseconds(all))
  draw($("cause"), [t`Mostly, ${latency.found}. `, t`To make it faster, ${latency.advice}.`], (text) => make("span", {}, text))
  let end = 0
  const rows = Object.entries(latency.stages).map(([name, one]) => [name, one, end, (end += one.ms / all), name === latency.blamed])
  draw($("stages"), rows, stageRow)
}

function stageRow([name, { ms, ms_99 }, from, to, isBottleneck]) {
  const part = make("td", { className: "part", title: `${whole.format(100 * (to - from))} %` })
  part.style.setProperty("--from", `${100 * from}%`)
  part.style.setProperty("--to", `${100 * to}%`)
  const times = ms === null
    ? [make("td", { className: "soft", colSpan: 2 }, t`no samples`)]
    : [make("td", {}, milliseconds(ms)), make("td", { className: "soft" }, milliseconds(ms_99))]
  return make("tr", { className: isBottleneck ? "blamed" : "" }, make("td", {}, STAGES[name]), part, ...times)
}
