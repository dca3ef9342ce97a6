// The table of retention rules on the overview.
import { addressOf } from "../address.js"
import { t } from "../language.js"
import { known } from "./api.js"
import { $, draw, make } from "./dom.js"
import { whole } from "./format.js"

/** An age in the largest unit that divides it, because a rule of 36 hours must not be shown as one day. */
function exactAge(seconds) {
  if (seconds % 86400 === 0) return t`${seconds / 86400} d`
  if (seconds % 3600 === 0) return t`${seconds / 3600} h`
  if (seconds % 60 === 0) return t`${seconds / 60} min`
  return t`${seconds} s`
}

function ageOf(rule) {
  if (rule.max_age_s === null) return t`none`
  const age = exactAge(rule.max_age_s)
  return rule.default ? t`${age} (default)` : age
}

function holderOf({ log, held_by, held_for }) {
  if (!held_for) return held_by ?? "" // MQTT's outbox is no group
  return make("a", { href: addressOf("groups", { group: held_by, log: log === "main" ? undefined : log }) }, held_by)
}

function ruleRow(rule) {
  return make(
    "tr", {},
    make("td", {}, rule.log === "main" ? rule.topics : `${rule.topics} (${rule.log})`),
    make("td", {}, ageOf(rule)),
    make("td", {}, whole.format(rule.first_seq)),
    make("td", { className: "left mark" }, holderOf(rule)),
  )
}

export function showRules() {
  const { rules } = known.cluster
  $("with-rules").hidden = !rules.length
  draw($("rules"), rules, ruleRow)
}
