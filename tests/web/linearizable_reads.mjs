// Reads the table t, and prints what it saw. The name of the case comes first. For a change to the cluster, it prints a
// line, and waits for one.
import { createInterface } from "node:readline"

const [module, name, servers, options] = process.argv.slice(2)
const client = await (await import(module)).connect(servers, JSON.parse(options))
const table = client.table("t")
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const awaitChange = () => (console.log("null"), lines.next())
const textOf = async (options) => (await table.get("k", options)).text
const failureOf = (call) => call.catch(({ code, message }) => [code, message.includes("linearizable: false")])
const stateBecomes = (name) => new Promise((resolve) => client.onState((state) => state.name === name && resolve()))
const reads = [
  textOf,
  async (options) => (await table.getMany(["k", "x"], options)).get("k").text,
  async (options) => (await table.page("", options)).rows[0].text,
  async (options) => (await table.scan("", options).next()).value.text,
]
const readAll = (options) => Promise.all(reads.map((read) => failureOf(read(options))))

const cases = {
  "before and after": async () => {
    const before = [await textOf(), await textOf({ linearizable: false })]
    await awaitChange()
    return [before, await readAll({ linearizable: false }), await readAll()]
  },
  "later get": async () => {
    const first = textOf()
    await awaitChange()
    const second = textOf()
    await awaitChange()
    return [await first, await second]
  },
  "no leader": async () => {
    const failures = await readAll({ timeout: 0.3 })
    const update = await failureOf(table.update("k", () => "x", { timeout: 0.3 }))
    const isReconnecting = stateBecomes("reconnecting")
    const waiting = Promise.all(Array.from({ length: 200 }, () => table.page()))
    await isReconnecting
    await awaitChange()
    return [failures, update, (await waiting).length, client.state.name]
  },
  "others go on": async () => {
    for (let count = 0; count < 8; count++) failureOf(table.page("", { timeout: Infinity }))
    await awaitChange()
    const causal = await readAll({ linearizable: false })
    const watched = (await table.watch().next()).value.text
    return [causal, watched, (await client.history("none")).messages.length]
  },
  "fail fast": async () => {
    await failureOf(textOf({ timeout: 6 }))
    return [await readAll({ timeout: Infinity }), await textOf({ linearizable: false })]
  },
}
console.log(JSON.stringify(await cases[name]()))
client.close()
process.stdin.destroy()
