// The headline above all views: the cluster's health, or that its node does not answer.
import { t } from "../language.js"
import { known } from "./api.js"
import { commandLine, withServer } from "./commands.js"
import { $, draw, make, visible, write } from "./dom.js"
import { clock, whole } from "./format.js"

/** The address of another node's page. Only browsers on its own machine reach it. */
const pageOf = ({ client, web }) => web && /^(127\.|localhost:|\[::1\])/.test(client) && `http://${web}`

const isOwn = (node) => !known.cluster.edge && node.node === known.cluster.node
export const nameOf = (node) => (!isOwn(node) && pageOf(node) ? make("a", { href: pageOf(node) }, node.node) : node.node)

const failedPanels = new Map() // name -> its finding

/** Runs `render`. If that fails, the headline says so until it succeeds, and the other panels are still drawn. */
export async function panel(name, render) {
  try {
    await render()
    failedPanels.delete(name)
  } catch (error) {
    failedPanels.set(name, { found: t`the dashboard can't show ${name}`, advice: `${error}` })
  }
}

export function showFindings({ findings, groups_checked }) {
  write($("elsewhere"), "")
  const problems = [...findings.filter((finding) => !finding.ok), ...failedPanels.values()]
  const [first, ...others] = problems.map((problem) => ({ ...problem, advice: withServer(problem.advice) }))
  if (first) showHealth("unhealthy", sentence(first), first.advice, others)
  else showHealth("healthy", t`Healthy`, sentence(findings[0]) + unchecked(groups_checked))
}

export function showUnreachable(answeredAt) {
  const { edge, node = t`The node`, nodes = [] } = known.cluster ?? {}
  const text = answeredAt ? t`${edge ?? node} has not answered since ${clock(answeredAt)}` : t`${node} has not answered`
  showHealth("offline", text, t`The dashboard reconnects automatically.`)
  draw($("elsewhere"), nodes.filter((node) => !isOwn(node) && pageOf(node)), (node) => [t`Open the dashboard of`, " ", nameOf(node), make("br")])
}

const unchecked = (count) =>
  count ? `. ${t`Only the first ${whole.format(count)} groups were checked; to check all, run ${commandLine("doctor")}`}` : ""

/** Shows the headline: the worst finding of `lanyinglog doctor`. Why a node is unreachable is left to its table row. */
export function showHealth(state, text, advice, others = []) {
  const [first, ...rest] = text.replaceAll(/ \(\S+:\d+: [^)]*\)/g, "").split(/[.;] /).map(capital)
  document.documentElement.dataset.state = state
  document.title = visible(`${first} · lanyinglog`)
  draw($("sentence"), first.split(/(\(\S+:\d+\))/), (part, index) => (index % 2 ? make("small", {}, part) : part))
  write($("advice"), [...rest, capital(advice)].join(". "))
  draw($("others"), others, (problem) => make("li", {}, sentence(problem), make("p", {}, capital(problem.advice))))
  $("more-findings").hidden = !others.length
  write($("count-findings"), t`More problems: ${others.length}`)
}

function sentence({ node, found }) {
  return node ? `${node}: ${found}` : capital(found)
}

/** Capitalises `text`, unless it begins with the name of a node or edge. */
export const capital = (text) => text && ([...(known.cluster?.nodes ?? []), ...(known.cluster?.edges ?? [])].some((server) => text.startsWith(server.node)) ? text : text[0].toUpperCase() + text.slice(1))
