// The name of a consumer group, and the buttons and commands that act on it.
import { t } from "../language.js"
import { inLog, known, request } from "./api.js"
import { command } from "./commands.js"
import { make, visible, write } from "./dom.js"
import { capital } from "./health.js"

/** Returns a group's name with its log, because several logs may each have a group of one name. */
export const groupName = ({ group, log }) => (log ? t`${group} (log ${log})` : group)
export const commandFor = ({ group, log = "main" }, subcommand) => command(known.cluster.logs ? `${subcommand} --log ${log}` : subcommand, group)

/** Runs an operation on the group `of`. */
export const operate = (of, operation, values, timeout) => request(`do/${operation}`, inLog(of.log), { body: { group: of.group, ...values }, timeout })

/**
 * A button that calls `act`, next to the equivalent command. If the result has a `detail`, that is shown. `question`
 * returns the text of a confirmation.
 */
export function action(label, of, act, subcommand, question) {
  const row = make("p", { className: "action" })
  const status = make("span", { role: "status" })
  const button = make("button", { type: "button" }, label)
  button.addEventListener("click", async () => {
    if (button.ariaBusy === "true") return
    if (question && !confirm(visible(question()))) return
    button.ariaBusy = "true" // a disabled button would lose the focus
    write(status, capital((await act())?.detail))
    button.ariaBusy = "false"
  })
  row.append(known.rights.admin ? button : make("span", {}, label), make("span", {}, ...commandFor(of, subcommand), " ", status))
  return row
}
