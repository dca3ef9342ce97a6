// The view of push: providers, webhooks and broadcasts.
import { broadcastState, stateName, t } from "../language.js"
import { request } from "./api.js"
import { command } from "./commands.js"
import { $, draw, make, noteRow, write } from "./dom.js"
import { age, milliseconds, moment, rough, shareOf, whole } from "./format.js"
import { isOfPush } from "./tables.js"

const WEBHOOKS_SHOWN = 30
const BROADCASTS_SHOWN = 10
export const REFRESH_MS = 5000

/** Shows providers, webhooks and broadcasts, each only if there are any. A cluster without push is not even asked. */
export async function refresh() {
  const tables = await request("tables")
  const isUsed = tables.rows?.some(isOfPush)
  const replies = isUsed ? await Promise.all([request("push/status"), request("push/broadcasts", { count: BROADCASTS_SHOWN })]) : []
  const failure = [tables, ...replies].find((one) => one.detail)
  write($("about-push"), failure && t`The figures of push are not current: ${failure.detail}`)
  if (failure) return
  const { providers = [], webhooks = [], broadcasts = [] } = Object.assign({}, ...replies)
  $("no-push").hidden = providers.length + webhooks.length + broadcasts.length > 0
  draw($("why-command"), ["why"], (subcommand) => command(subcommand, "USER"))
  const needy = (one) => one.needs_attention || one.letters > 0 || one.missed > 0
  const worst = webhooks.sort((a, b) => needy(b) - needy(a)).slice(0, WEBHOOKS_SHOWN)
  for (const [id, rows, toRows] of [["providers", providers, providerRows], ["webhooks", worst, webhookRows], ["broadcasts", broadcasts, broadcastRows]]) {
    $(`push-${id}`).hidden = !rows.length
    draw($(id), rows, toRows)
  }
  const hints = webhooks.length > WEBHOOKS_SHOWN ? [t`${WEBHOOKS_SHOWN} of ${webhooks.length}. To list all:`] : []
  draw($("all-webhooks"), hints, (text) => [text, " ", ...command("webhook list")])
}

const countCell = (count = 0, isBad = false) => make("td", { className: isBad && count ? "mark" : "" }, whole.format(count))
const minuteOf = (seconds) => moment(1000 * seconds).replace(/:\d\d$/, "")
/** Rounds down, so that 100 % means no failure. */
const percent = (share) => `${rough.format(Math.floor(1000 * share + 1e-9) / 10)} %`

function outcomeCells({ success_rate: rate, delay_p50_s, delay_p99_s }) {
  const delay = (seconds) => (seconds == null ? "" : seconds < 1 ? milliseconds(1000 * seconds) : seconds < 60 ? t`${seconds} s` : age(seconds))
  return [make("td", {}, rate == null ? "" : percent(rate)), make("td", {}, delay(delay_p50_s)), make("td", { className: "soft" }, delay(delay_p99_s))]
}

function providerRows(one) {
  const { sent, delivered, opened, failed, retried, held } = one.counts
  const kind = one.provider_kind && one.provider_kind !== one.name ? [" ", make("span", { className: "soft" }, one.provider_kind)] : []
  const row = make("tr", {}, make("td", {}, one.name, ...kind), ...[sent, delivered, opened].map((count) => countCell(count)), ...outcomeCells(one))
  const failures = Object.entries({ failed, retried, held }).flatMap(([word, count]) => (count ? `${whole.format(count)} ${stateName(word)}` : []))
  const quotas = (one.quotas ?? []).map(({ scope, until, reason }) => noteRow(7, "soft", t`holds ${scope} until ${minuteOf(until)}: ${reason}`))
  if (one.problem) return [row, noteRow(7, "soft mark", [one.detail, ...failures].join("; ")), ...quotas]
  return failures.length ? [row, noteRow(7, "soft", failures.join(", ")), ...quotas] : [row, ...quotas]
}

function webhookRows(one) {
  const counts = [countCell(one.counts.sent), countCell(one.behind), countCell(one.letters, true)]
  const row = make("tr", {}, make("td", {}, one.name), ...counts, ...outcomeCells(one))
  const rows = [row]
  if (!["nothing_new", "working"].includes(one.why)) rows.push(noteRow(7, one.needs_attention ? "soft mark" : "soft", one.words))
  if (one.missed) rows.push(noteRow(7, "soft mark", t`retention or a full list of dead letters removed up to ${whole.format(one.missed)} undelivered messages, counting those of other topics`))
  const limits = [one.concurrency && t`${one.concurrency} at a time`, one.rate && t`${one.rate} a second`].filter(Boolean)
  if (limits.length) rows.push(noteRow(7, "soft", t`at most ${limits.join(", ")}`))
  if (one.retrying && one.why !== "paused") {
    rows.push(noteRow(7, "soft", t`To see why:`, " ", ...command("webhook attempts", one.name)))
    rows.push(noteRow(7, "soft", t`To try now:`, " ", ...command("webhook retry", one.name)))
  }
  return rows
}

function broadcastRows(one) {
  let state = one.waits_until ? t`${stateName(one.state)} until ${minuteOf(one.waits_until)}` : broadcastState(one)
  if (one.state === "scheduled") state = t`scheduled for ${minuteOf(one.at)}`
  const users = one.members != null && one.released < one.selected ? shareOf(one.released, one.selected) : whole.format(one.released)
  const cells = [make("td", { className: "left state" }, state), make("td", {}, users), ...[one.sent, one.delivered, one.opened].map((count) => countCell(count))]
  const variants = one.variants.map(({ title, users, opened }, index) => {
    const result = t`: ${whole.format(opened)} of ${whole.format(users)} opened` + (index === one.best ? t`, chosen` : "")
    return make("div", {}, make("bdi", {}, `“${title}”`), one.variants.length > 1 ? result : "")
  })
  const row = make("tr", {}, make("td", { title: one.id }, one.audience === "*" ? t`all users` : one.audience), ...cells)
  return [row, noteRow(6, "soft", ...variants, one.lift ? liftOf(one.lift) : "")]
}

function liftOf({ verdict, estimate, low, high }) {
  const signed = (share) => `${share < 0 ? "−" : "+"}${rough.format(100 * Math.abs(share))} %`
  return t`Lift: ${verdict}` + (estimate == null ? "" : t`; ${signed(estimate)} opens, 95 % interval ${signed(low)} to ${signed(high)}`)
}
