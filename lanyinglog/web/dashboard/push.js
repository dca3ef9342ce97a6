// The view of push: providers, webhooks and broadcasts.
import { broadcastState, stateName, t, variantTitle } from "../language.js"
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
  const failure = [tables, ...replies].find((reply) => reply.detail)
  write($("about-push"), failure && t`The figures of push are not current: ${failure.detail}`)
  if (failure) return
  const { providers = [], webhooks = [], broadcasts = [] } = Object.assign({}, ...replies)
  $("no-push").hidden = providers.length + webhooks.length + broadcasts.length > 0
  draw($("why-command"), ["why"], (subcommand) => command(subcommand, "USER"))
  const needy = (webhook) => webhook.needs_attention || webhook.letters > 0 || webhook.missed > 0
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
/** Formats `share` as a percentage. It rounds down, so that 100 % means no failure. */
const percent = (share) => `${rough.format(Math.floor(1000 * share + 1e-9) / 10)} %`

function outcomeCells({ success_rate: rate, delay_p50_s, delay_p99_s }) {
  const delay = (seconds) => (seconds == null ? "" : seconds < 1 ? milliseconds(1000 * seconds) : seconds < 60 ? t`${seconds} s` : age(seconds))
  return [make("td", {}, rate == null ? "" : percent(rate)), make("td", {}, delay(delay_p50_s)), make("td", { className: "soft" }, delay(delay_p99_s))]
}

function providerRows(provider) {
  const { sent, delivered, opened, failed, retried, held } = provider.counts
  const kind = provider.provider_kind && provider.provider_kind !== provider.name ? [" ", make("span", { className: "soft" }, provider.provider_kind)] : []
  const row = make("tr", {}, make("td", {}, provider.name, ...kind), ...[sent, delivered, opened].map((count) => countCell(count)), ...outcomeCells(provider))
  const failures = Object.entries({ failed, retried, held }).flatMap(([word, count]) => (count ? `${whole.format(count)} ${stateName(word)}` : []))
  const quotas = (provider.quotas ?? []).map(({ scope, until, reason }) => noteRow(7, "soft", t`holds ${scope} until ${minuteOf(until)}: ${reason}`))
  if (provider.problem) return [row, noteRow(7, "soft mark", [provider.detail, ...failures].join("; ")), ...quotas]
  return failures.length ? [row, noteRow(7, "soft", failures.join(", ")), ...quotas] : [row, ...quotas]
}

function webhookRows(webhook) {
  const counts = [countCell(webhook.counts.sent), countCell(webhook.behind), countCell(webhook.letters, true)]
  const row = make("tr", {}, make("td", {}, webhook.name), ...counts, ...outcomeCells(webhook))
  const rows = [row]
  if (!["nothing_new", "working"].includes(webhook.why)) rows.push(noteRow(7, webhook.needs_attention ? "soft mark" : "soft", webhook.words))
  if (webhook.missed) rows.push(noteRow(7, "soft mark", t`retention or a full list of dead letters removed up to ${whole.format(webhook.missed)} undelivered messages, counting those of other topics`))
  const limits = [webhook.concurrency && t`${webhook.concurrency} at a time`, webhook.rate && t`${webhook.rate} a second`].filter(Boolean)
  if (limits.length) rows.push(noteRow(7, "soft", t`at most ${limits.join(", ")}`))
  if (webhook.retrying && webhook.why !== "paused") {
    rows.push(noteRow(7, "soft", t`To see why:`, " ", ...command("webhook attempts", webhook.name)))
    rows.push(noteRow(7, "soft", t`To try now:`, " ", ...command("webhook retry", webhook.name)))
  }
  return rows
}

function broadcastRows(broadcast) {
  let state = broadcast.waits_until ? t`${stateName(broadcast.state)} until ${minuteOf(broadcast.waits_until)}` : broadcastState(broadcast)
  if (broadcast.state === "scheduled") state = t`scheduled for ${minuteOf(broadcast.at)}`
  const users = broadcast.members != null && broadcast.released < broadcast.selected ? shareOf(broadcast.released, broadcast.selected) : whole.format(broadcast.released)
  const cells = [make("td", { className: "left state" }, state), make("td", {}, users), ...[broadcast.sent, broadcast.delivered, broadcast.opened].map((count) => countCell(count))]
  const variants = broadcast.variants.map((variant, index) => {
    const { users, opened } = variant
    const result = t`: ${whole.format(opened)} of ${whole.format(users)} opened` + (index === broadcast.best ? t`, chosen` : "")
    return make("div", {}, make("bdi", {}, `“${variantTitle(variant)}”`), broadcast.variants.length > 1 ? result : "")
  })
  const row = make("tr", {}, make("td", { title: broadcast.id }, broadcast.audience === "*" ? t`all users` : broadcast.audience), ...cells)
  return [row, noteRow(6, "soft", ...variants, broadcast.lift ? liftOf(broadcast.lift) : "")]
}

function liftOf({ verdict, estimate, low, high }) {
  const signed = (share) => `${share < 0 ? "−" : "+"}${rough.format(100 * Math.abs(share))} %`
  return t`Lift: ${verdict}` + (estimate == null ? "" : t`; ${signed(estimate)} opens, 95 % interval ${signed(low)} to ${signed(high)}`)
}
