// The JavaScript clients of the check `slow_links`. After the URL of the SDK, the arguments are those of slow_clients.py.
import { readFileSync } from "node:fs"

const [sdk, job, address, name, file] = process.argv.slice(2)
const lines = readFileSync(file, "utf8").trimEnd().split("\n")
const client = await (await import(sdk)).connect(address)
const patient = { timeout: 3600 }

const jobs = {
  async subscription() {
    for await (const message of client.subscribe("backlog", { until: lines.length })) console.log(message.text)
  },
  async watch() {
    for await (const row of client.table("rows").watch().current()) console.log(row.text)
  },
  async worker() {
    const left = new Set(lines)
    for await (const delivered of client.work(name, "backlog")) {
      console.log(delivered.text)
      delivered.ack()
      if (left.delete(delivered.text) && !left.size) break
    }
  },
  publisher: () => client.publishMany(name, lines, patient),
  atomic_batch: () =>
    client.publishBatch(
      lines.map((line) => [name, line]),
      patient,
    ),
}
await jobs[job]()
await client.close()
