// The chart of messages per second, and the busiest topics. It counts while any view is open.
import { addressOf } from "../address.js"
import { t } from "../language.js"
import { known, storage } from "./api.js"
import { $, draw, make, write } from "./dom.js"
import { clock, short, sum, whole } from "./format.js"
import { nameSpan } from "./names.js"

const BIN_S = 5
const BINS = 120 // ten minutes

let bins = [] // {at, count, seconds, topics}, the newest last
let newest = new Map() // the highest seq that any node has reported, by log

/** Counts the messages since the last poll. Their topics are estimated from the node's sample. */
export function count(reply) {
  const { cluster } = known
  const before = newest
  newest = new Map((reply.logs ?? []).map((log) => [log.log, log.last_seq])).set("main", Math.max(...reply.nodes.map((node) => node.last_seq)))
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

export function showRate() {
  const { cluster } = known
  const rate = (some) => sum(some.map((bin) => bin.count)) / (sum(some.map((bin) => bin.seconds)) || 1)
  const now = Math.floor(cluster.time / BIN_S)
  bins = bins.filter((bin) => bin.at > now - BINS)
  const peak = Math.max(0, ...bins.map((bin) => rate([bin])))
  write($("rate"), short(rate(bins.slice(-2))))
  const total = sum([...newest.values()])
  write($("total"), cluster.logs ? t`${whole.format(total)} in total, in ${cluster.logs.length} logs` : t`${whole.format(total)} in total` + topicCount(cluster.topic_count))
  write($("busiest"), cluster.logs ? t`Busiest topics of main` : t`Busiest topics`)
  const isWhole = bins[0]?.at <= now - BINS + 1 // the page knows nothing of the time before it was opened
  $("about-chart").hidden = isWhole
  const quiet = cluster.last_message_time && !cluster.logs ? t`last message: ${clock(cluster.last_message_time * 1000)}` : total ? "" : t`none yet`
  write($("peak"), peak ? (isWhole ? t`peak ${short(peak)}` : t`peak ${short(peak)} since opening`) : quiet)
  draw($("chart"), bins.filter((bin) => bin.count).map((bin) => [BINS - 1 + bin.at - now, rate([bin]) / peak]), bar)
  const topics = totals(bins.map((bin) => bin.topics))
  const busiest = topics.sort((a, b) => b[1] - a[1]).slice(0, 5)
  draw($("topics"), busiest.map(([name, part]) => [name, Math.round(part), part / busiest[0][1]]), topicRow)
}

/** Returns the number of topics as text. A node estimates it if there are many. */
function topicCount(topics) {
  if (!topics?.count) return ""
  const count = topics.is_exact ? whole.format(topics.count) : t`about ${whole.format(topics.count.toPrecision(2))}`
  return topics.count === 1 ? t`; 1 topic` : t`; ${count} topics`
}

function bar([index, part]) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", "rect")
  const height = Math.max(1, 80 * part)
  const box = { x: (index * 600) / BINS, y: 80 - height, width: 600 / BINS - 1, height }
  for (const [name, value] of Object.entries(box)) element.setAttribute(name, value)
  return element
}

function topicRow([name, messages, part]) {
  const row = make("li", {}, make("a", { href: addressOf("messages", { filter: name }) }, nameSpan(name)), make("span", {}, whole.format(messages)))
  row.style.setProperty("--part", `${100 * part}%`)
  return row
}

addEventListener("pagehide", () => known.cluster && (storage[`chart ${known.cluster.cluster}`] = JSON.stringify(bins)))
