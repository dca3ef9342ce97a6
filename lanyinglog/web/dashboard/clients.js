// The view of connected clients. Anybody who may watch sees their numbers, and an administrator sees who they are.
import { t } from "../language.js"
import { known, newestOnly } from "./api.js"
import { adminTokenSteps, command } from "./commands.js"
import { $, draw, make, noteRow } from "./dom.js"
import { moment, sum, whole } from "./format.js"
import { capital } from "./health.js"
import { shownName } from "./names.js"

const SHOWN = 50
const LISTED_MAX = 5000 // the nodes can list only all of them at once
const FILTERS_SHOWN = 3
export const REFRESH_MS = 10_000

const askClients = newestOnly()
let clients = []

export async function refresh({ nodes, edges = [] }) {
  const counts = [...nodes.map((node) => [node.node, node.connections && node.connections - 1]), ...edges.map((edge) => [edge.node, edge.clients])] // one is the poll
  draw($("connections"), counts, ([name, count]) => make("tr", {}, make("td", {}, name), make("td", {}, count == null ? "?" : whole.format(count))))
  const isMany = sum(counts.map(([, count]) => count ?? 0)) > LISTED_MAX
  const reply = known.rights.admin && !isMany ? await askClients("do/clients", {}, { body: {} }) : {}
  clients = reply.rows ?? []
  $("search-clients").hidden = !reply.rows
  $("admin-token").hidden = Boolean(known.rights.admin) || isMany
  draw($("admin-token"), ["steps"], adminTokenSteps)
  if (reply.rows) return showClients()
  draw($("clients"), [], String)
  const why = reply.detail ? `${capital(reply.detail)}.` : isMany ? t`They are too many to list here.` : t`Only a token with --admin shows who they are. This command lists them too:`
  draw($("about-clients"), [why], (text) => [text, " ", ...command("clients")])
}

const filtersOf = ({ filters }) => filters.slice(0, FILTERS_SHOWN).map((filter) => shownName(filter)).join(", ") + (filters.length > FILTERS_SHOWN ? ", …" : "")

const isInternal = ({ topic, filters }) => [topic ?? "", ...filters].some((name) => /^\$(table\.)?push\./.test(name))

/**
 * Draws the clients that match the search. Those that are late come first, and then those that have published most. A
 * pusher's many connections come last.
 */
function showClients() {
  const wanted = $("search-clients").querySelector("input").value.trim().toLowerCase()
  const matches = (client) => [client.user, client.address, client.program, client.node, client.topic, client.mqtt_client_id, filtersOf(client)].join("\n").toLowerCase().includes(wanted)
  const found = clients.filter(matches).sort((a, b) => b.late_s - a.late_s || isInternal(a) - isInternal(b) || b.published - a.published)
  draw($("clients"), found.slice(0, SHOWN), clientRows)
  draw($("about-clients"), [t`${Math.min(SHOWN, found.length)} of ${whole.format(clients.length)} are shown.`], String)
}

function clientRows(client) {
  const cells = [make("td", {}, client.user ?? client.mqtt_client_id ?? client.address), make("td", { className: "left" }, client.node), make("td", {}, whole.format(client.published))]
  const about = [
    client.program,
    client.address,
    t`since ${moment(client.since / 1e6)}`,
    client.topic && t`publishes to ${shownName(client.topic)}`,
    client.filters.length && t`subscribes to ${filtersOf(client)}`,
  ]
  const behind = make("td", { className: client.late_s ? "mark" : "" }, client.behind == null ? "" : whole.format(client.behind))
  return [make("tr", {}, ...cells, behind), noteRow(4, "soft", about.filter(Boolean).join(" · "))]
}

$("search-clients").addEventListener("input", showClients)
