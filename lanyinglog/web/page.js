// The dashboard. While it is visible, it polls the cluster's state once a second, and shows the view that its address
// names. A view is a module with `refresh(cluster)`. It may also have `open(values)`, `close()` and a `REFRESH_MS`.
import { hasToken, readAddress } from "./address.js"
import { t } from "./language.js"
import { TIMEOUT_MS, headers, known, request } from "./dashboard/api.js"
import * as clients from "./dashboard/clients.js"
import { $, focusNear, write } from "./dashboard/dom.js"
import * as groups from "./dashboard/groups.js"
import { capital, panel, showFindings, showHealth, showUnreachable } from "./dashboard/health.js"
import * as messages from "./dashboard/messages.js"
import * as overview from "./dashboard/overview.js"
import * as push from "./dashboard/push.js"
import { count } from "./dashboard/rate.js"
import * as tables from "./dashboard/tables.js"

const POLL_MS = 1000
const VIEWS = { overview, messages, groups, tables, push, clients }

let shown = "overview"
let isOpened = false // a view needs the cluster's state first
let isRefreshing = false
let refreshedAt = 0
let answeredAt = 0

/** Shows the view that the page's address names, such as #/messages?filter=orders.eu. */
function route() {
  const { view: name, values } = readAddress()
  const focused = document.activeElement
  VIEWS[shown].close?.()
  shown = Object.hasOwn(VIEWS, name) ? name : "overview"
  for (const view of Object.keys(VIEWS)) {
    $(`${view}-view`).hidden = view !== shown
    $(`to-${view}`).ariaCurrent = view === shown ? "page" : null
  }
  if (focused.closest(".view")?.hidden) focusNear($(`${shown}-view`))
  isOpened = Boolean(known.cluster)
  const { open, refresh } = VIEWS[shown]
  if (isOpened) update(() => (open ? open(values) : refresh(known.cluster)))
}

async function update(render) {
  isRefreshing = true
  refreshedAt = Date.now()
  await panel(t`this view`, render)
  isRefreshing = false
}

function show(reply) {
  panel(t`the number of messages`, () => count(reply))
  known.cluster = reply
  answeredAt = Date.now()
  write($("cluster"), reply.cluster)
  write($("from"), t`served by ${reply.edge ?? reply.node}`)
  const { refresh, REFRESH_MS = 0 } = VIEWS[shown]
  if (!isOpened) route()
  else if (!isRefreshing && Date.now() - refreshedAt >= REFRESH_MS) update(() => refresh(reply))
  showFindings(reply)
}

async function poll() {
  let answer, reply
  try {
    answer = await fetch("v1/cluster", { headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
    reply = await answer.json()
  } catch {
    return showUnreachable(answeredAt)
  }
  if (answer.ok) show(reply)
  else if (answer.status === 401) showHealth("offline", capital(reply.detail), t`Append #token=TOKEN to this page's URL. lanyinglog token signs one.`)
  else showHealth("offline", reply.detail, reply.advice)
}

addEventListener("hashchange", () => (hasToken() ? location.reload() : route()))
route()
known.rights = await request("rights")
while (true) {
  if (!document.hidden) await poll().catch((error) => showHealth("offline", t`Dashboard error`, `${error}`))
  await new Promise((go) => setTimeout(go, POLL_MS))
}
