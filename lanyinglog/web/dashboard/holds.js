// Says which consumer groups hold back retention.
import { addressOf } from "../address.js"
import { t } from "../language.js"
import { known } from "./api.js"
import { withServer } from "./commands.js"
import { $, draw, make } from "./dom.js"
import { bytes } from "./format.js"
import { groupName } from "./group_actions.js"
import { capital } from "./health.js"

/** Returns the hold of `group` on its log's retention, if it has one. */
export const holdOf = ({ group, log = "main" }) => known.cluster.holds.find((hold) => hold.group === group && hold.log === log)

const groupOf = ({ group, log }) => (log === "main" ? { group } : { group, log })

function holdText(hold) {
  const [name, size] = [groupName(groupOf(hold)), bytes(hold.bytes)]
  if (hold.held_for === "dead_letters") return t`The group ${name} holds back retention: ${size} beyond the log's limits are kept for its pending dead letters.`
  return t`The group ${name} holds back retention: ${size} beyond the log's limits are kept for its unfinished jobs.`
}

/** Returns the elements that explain a hold, and how to end it. */
export const holdDetails = (hold) => [make("div", { className: "mark" }, holdText(hold)), make("div", {}, capital(withServer(hold.advice)))]

/** Lists the holds on the overview, each with a link to its group. */
export function showHolds() {
  const link = (hold) => make("a", { href: addressOf("groups", groupOf(hold)) }, t`Show the group`)
  draw($("holds"), known.cluster.holds, (hold) => make("p", {}, make("span", { className: "mark" }, holdText(hold)), " ", link(hold)))
}
