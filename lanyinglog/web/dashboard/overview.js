// The overview: nodes, logs and edges, the rate of messages, and their latency by stage.
import { stateName, t } from "../language.js"
import { known } from "./api.js"
import { command } from "./commands.js"
import { $, draw, make, noteRow, write } from "./dom.js"
import { age, bytes, clock, milliseconds, shareOf, sum, whole } from "./format.js"
import { nameOf, panel } from "./health.js"
import { showHolds } from "./holds.js"
import { showRate } from "./rate.js"
import { showRules } from "./rules.js"

const EDGES_SHOWN = 6

export function refresh({ nodes, logs = [], edges = [], way }) {
  panel(t`the nodes`, () => draw($("nodes"), nodes, nodeRows))
  panel(t`retention`, showHolds)
  panel(t`retention`, showRules)
  panel("MQTT", () => showMqtt(nodes.filter((node) => node.mqtt?.sessions)))
  panel(t`the logs`, () => showLogs(logs))
  panel(t`the edges`, () => showEdges(edges))
  panel(t`the latency`, () => showLatency(way))
  panel(t`the message rate`, showRate)
}

function nodeRows(node) {
  const silent = node.role === "unreachable"
  const cells = silent
    ? [make("td", { className: "left mark", colSpan: 4 }, node.silent_since ? t`no answer since ${clock(node.silent_since * 1000)}` : t`no answer`)]
    : [
        make("td", { className: node.role === "leader" ? "left leads" : "left" }, stateName(node.role)),
        make("td", {}, whole.format(node.lag)),
        node.storage_full ? make("td", { className: "mark" }, t`full`) : make("td", {}, bytes(node.disk_free_bytes)),
        make("td", {}, node.connections == null ? "?" : whole.format(Math.max(0, node.connections - 1))), // one is this poll
      ]
  const row = make("tr", {}, make("td", { title: node.zone ? t`zone ${node.zone}` : "" }, nameOf(node)), ...cells)
  const more = node.why ?? node.catch_up
  return more ? [row, make("tr", { className: "more" }, make("td", {}), make("td", { className: "left soft", colSpan: 4 }, more))] : [row]
}

function showLogs(logs) {
  $("with-logs").hidden = !logs.length
  draw($("logs"), logs, logRows)
}

function logRows(log) {
  const silent = log.nodes.filter((node) => node.role === "unreachable")
  const row = make(
    "tr", {},
    make("td", {}, log.log),
    make("td", { className: log.leader ? "left" : "left mark" }, log.leader ?? t`none`),
    make("td", { className: silent.length ? "mark" : "" }, shareOf(log.nodes.length - silent.length, log.nodes.length)),
    make("td", {}, log.messages == null ? "?" : whole.format(log.messages)),
    make("td", {}, bytes(log.bytes)),
  )
  return silent.length ? [row, noteRow(5, "soft", silent.map(({ node, why }) => `${node}: ${why}`).join("; "))] : [row]
}

/** Draws the table of edges. Of many, it shows those that need attention first. */
function showEdges(edges) {
  $("with-edges").hidden = !edges.length
  const isWell = (edge) => edge.state === "serving" && !edge.late_s
  const isMany = edges.length > EDGES_SHOWN
  draw($("edges"), isMany ? [...edges].sort((a, b) => isWell(a) - isWell(b)).slice(0, EDGES_SHOWN) : edges, edgeRows)
  const total = t`${EDGES_SHOWN} of ${edges.length} edges, which have ${whole.format(sum(edges.map((edge) => edge.clients ?? 0)))} clients. To list all:`
  draw($("all-edges"), isMany ? [total] : [], (text) => [text, " ", ...command("status")])
}

function edgeRows(edge) {
  const name = make("td", { title: t`version ${edge.version}` }, edge.node)
  if (edge.state === "vanished") return make("tr", {}, name, make("td", { className: "left mark", colSpan: 4 }, t`no report for ${age(edge.silent_s)}`))
  const row = make(
    "tr", {}, name,
    make("td", { className: edge.state === "serving" ? "left" : "left mark" }, stateName(edge.state)),
    make("td", {}, shareOf(edge.serving, edge.processes)),
    make("td", { className: edge.late_s ? "mark" : "" }, edge.lag == null ? "?" : whole.format(edge.lag)),
    make("td", {}, whole.format(edge.clients)),
  )
  return edge.problems.length ? [row, noteRow(5, "soft", edge.problems.join("; "))] : [row]
}

/** Shows the numbers of MQTT sessions and clients. Each node counts its own clients, and all sessions of the log. */
function showMqtt(nodes) {
  $("mqtt").hidden = !nodes.length
  const sessions = Math.max(0, ...nodes.map((node) => node.mqtt.sessions))
  const clients = nodes.map((node) => t`${whole.format(node.mqtt.connections)} at ${node.node}`)
  const online = Math.max(0, ...nodes.map((node) => node.mqtt.sessions_online))
  const atNodes = sum(nodes.map((node) => node.mqtt.connections))
  if (known.cluster.edges) clients.push(t`${whole.format(Math.max(0, online - atNodes))} at edges`)
  write($("mqtt"), t`MQTT sessions: ${whole.format(sessions)}. Connected: ${clients.join(", ")}.`)
}

const STAGES = { queue: t`Queue`, sync: t`Leader sync`, raft: t`Replication`, deliver: t`Fan-out` }

/** Shows the stages of recent messages as a waterfall, with advice for the bottleneck. */
function showLatency(latency) {
  $("latency").hidden = !latency
  $("no-latency").hidden = Boolean(latency)
  if (!latency) return
  const all = sum(Object.values(latency.stages).map((stage) => stage.ms))
  write($("took"), milliseconds(all))
  draw($("cause"), [t`Mostly, ${latency.found}. `, t`To make it faster, ${latency.advice}.`], (text) => make("span", {}, text))
  let end = 0
  const rows = Object.entries(latency.stages).map(([name, stage]) => [name, stage, end, (end += stage.ms / all), name === latency.blamed])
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
