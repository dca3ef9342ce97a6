// The view of tables. Its address may have `table`, `prefix` and `after`, for a page of rows.
import { addressOf, fill, go } from "../address.js"
import { t } from "../language.js"
import { newestOnly, request, storage } from "./api.js"
import { command } from "./commands.js"
import { $, draw, make, onSubmit, setLink, write } from "./dom.js"
import { bytes, whole } from "./format.js"
import { capital } from "./health.js"
import { foldedItem, messageDetails, preview } from "./message.js"
import { exactName, nameSpan } from "./names.js"

const TABLES_SHOWN = 30
const ROWS_SHOWN = 50
const PAGES_KEPT_MAX = 300 // each takes up to 7 KB of the tab's storage
export const REFRESH_MS = 5000

const askRows = newestOnly()
// By the address of a page, that of the one before it, because a node scans only forwards. A reload keeps them.
const previousPages = new Map(JSON.parse(storage.previousPages ?? "[]"))
export const isOfPush = (stat) => stat.table.startsWith("push.")

/** Shows one page of rows, which the node has filtered by the viewer's rights. */
export async function open({ table, prefix = "", after = "" }) {
  fill($("scan"), { table, prefix })
  refresh()
  const page = table ? await readPage(table, { prefix, after }) : {}
  $("rows").replaceChildren(...(page.rows ?? []).map((row) => rowItem(row, table)))
  showPageLinks({ table, prefix, after }, page.after)
  if (!table) write($("about-rows"), t`Choose a table to see its rows.`)
  else if (!page.rows) write($("about-rows"), capital(page.detail))
  else if (page.isTableEmpty) write($("about-rows"), t`No table of this name has a row that you may read.`)
  else write($("about-rows"), t`Rows on this page: ${page.rows.length}, as of message ${whole.format(page.seq)}.`)
  $("scan").scrollIntoView({ block: "nearest" })
}

/** Reads up to `ROWS_SHOWN` rows. If there are none, `isTableEmpty` says that there are none under another prefix either. */
async function readPage(table, range) {
  const scan = (query) => askRows(`tables/${encodeURIComponent(table)}`, { ...query, linearizable: false })
  const isEmpty = ({ rows, after }) => rows?.length === 0 && after === null
  // A node gives a full page an `after` even if no row follows, so one more row is read.
  const page = await scan({ ...range, count: ROWS_SHOWN + 1 })
  if (isEmpty(page)) return { ...page, isTableEmpty: isEmpty(await scan({ count: 1 })) }
  if (page.rows?.length > ROWS_SHOWN) return { ...page, rows: page.rows.slice(0, ROWS_SHOWN), after: page.rows[ROWS_SHOWN - 1].key }
  return page
}

function showPageLinks(values, nextAfter) {
  const here = addressOf("tables", values)
  const next = nextAfter && addressOf("tables", { ...values, after: nextAfter })
  setLink($("first-rows"), values.after && addressOf("tables", { ...values, after: "" }))
  setLink($("previous-rows"), previousPages.get(here))
  setLink($("next-rows"), next)
  if (!next) return
  previousPages.set(next, here)
  if (previousPages.size > PAGES_KEPT_MAX) previousPages.delete(previousPages.keys().next().value)
  storage.previousPages = JSON.stringify([...previousPages])
}

/** Shows the application's largest tables, and apart from them those of push. The node keeps their sizes, so this reads no rows. */
export async function refresh() {
  const { rows, detail } = await request("tables")
  if (!rows) return draw($("about-tables"), [capital(detail)], String)
  draw($("known-tables"), rows.map((row) => row.table), (name) => make("option", { value: name }))
  const byName = (a, b) => a.table.localeCompare(b.table)
  const ofPush = rows.filter(isOfPush)
  $("with-push-tables").hidden = !ofPush.length
  draw($("tables-of-push"), ofPush.sort(byName), tableRow)
  const own = rows.filter((row) => !isOfPush(row))
  const largest = own.sort((a, b) => b.bytes - a.bytes).slice(0, TABLES_SHOWN)
  draw($("tables"), largest.sort(byName), tableRow)
  const hints = []
  if (own.length > TABLES_SHOWN) hints.push([t`${TABLES_SHOWN} of ${whole.format(own.length)}. To list all:`, "table list"])
  if (!own.length) hints.push([t`None yet. A table keeps the newest value for each key:`, "table put", "prices", "EUR", "1.08"])
  draw($("about-tables"), hints, ([text, ...argv]) => [text, " ", ...command(...argv)])
}

const tableRow = ({ table, rows, bytes: size }) =>
  make("tr", {}, make("td", {}, make("a", { href: addressOf("tables", { table }) }, table)), make("td", {}, whole.format(rows)), make("td", {}, bytes(size)))

const rowItem = ({ value, value_b64, ...row }, table) =>
  foldedItem([nameSpan(row.key, table), preview(value, value_b64)], () => messageDetails({ ...row, payload: value, payload_b64: value_b64 }))

onSubmit($("scan"), ({ table, prefix }) => go("tables", { table, prefix: exactName(prefix, table) }))
