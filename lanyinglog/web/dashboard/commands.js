// Shows shell commands that work for this cluster.
import { t } from "../language.js"
import { known } from "./api.js"
import { hex, make, write } from "./dom.js"

const COPIED_MS = 1000
const ADD_ADMIN_KEY = "key add operators --admin --subscribe '>' --subscribe '$dead.>' --table-read '>'"

/** Quotes `text` as one word of a shell. This and `commandLine` follow text/escaping.py. */
export function quoted(text) {
  if (/^[\w./:@+,-][\w./:@+,%=-]*$/.test(text)) return text
  const inBytes = (hidden) => [...new TextEncoder().encode(hidden)].map((byte) => `\\x${hex(byte, 2)}`).join("")
  const runs = /(['\\])|((?:(?! )[\p{C}\p{Z}])+)|(?: |[^'\\\p{C}\p{Z}])+/gu
  return text.replaceAll(runs, (run, special, hidden) => (special ? `\\${run}` : hidden ? `$'${inBytes(run)}'` : `'${run}'`)) || "''"
}

/** The --server option for this cluster, or "" if it is the default. */
function serverOption() {
  const nodes = known.cluster?.nodes.filter((node) => node.client) ?? []
  const client = (nodes.find((node) => node.node === known.cluster.node) ?? nodes[0])?.client ?? "127.0.0.1:7420" // an edge is no node
  return client === "127.0.0.1:7420" ? "" : ` --server ${quoted(client)}`
}

/**
 * Returns the text of a command for this cluster. After -- a value may begin with -, such as -5. The message - always
 * means standard input.
 */
export function commandLine(subcommand, ...values) {
  const input = subcommand === "publish" && values[1] === "-" ? ["printf %s - |"] : []
  const endOfOptions = values.some((value) => value[0] === "-") ? ["--"] : []
  return [...input, `lanyinglog ${subcommand}${serverOption()}`, ...endOfOptions, ...values.map(quoted)].join(" ")
}

/** Adds this cluster's --server option to the commands in `advice`. A quoted name is left as it is. */
export const withServer = (advice) =>
  advice?.replaceAll(/ '[^']*'|lanyinglog ((dlq|group|key|log|mqtt|table|user|webhook) [a-z-]+|cluster transfer|provider test|pusher)/g, (found, verb) => found + (verb ? serverOption() : ""))

/** A shell command with a copy button. */
export function command(subcommand, ...values) {
  const parts = commandLine(subcommand, ...values).split(/(--[a-z]+)/)
  const code = make("code", {}, ...parts.map((part, index) => (index % 2 ? make("span", { className: "option" }, part) : part)))
  const copy = make("button", { type: "button", className: "copy" }, t`Copy`)
  copy.addEventListener("click", async () => {
    await navigator.clipboard.writeText(code.textContent)
    write(copy, t`Copied`)
    setTimeout(() => write(copy, t`Copy`), COPIED_MS)
  })
  return navigator.clipboard ? [code, " ", copy] : [code]
}

/** Returns the paragraphs that say how to get a token with --admin. */
export const adminTokenSteps = () => [
  make("p", {}, t`To get such a token, add a key once:`, " ", ...command(ADD_ADMIN_KEY)),
  make("p", {}, t`Sign a token with it:`, " ", ...command("token", "operators.pem", "USER")),
  make("p", {}, t`Then append #token= and that token to this page's address.`),
]
