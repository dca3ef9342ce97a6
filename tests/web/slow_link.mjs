// Publishes, reads and works through a proxy that cuts each connection after 50 kB. It prints what has come through.
import { connect as dial, createServer } from "node:net"

const { connect } = await import(process.argv[2])
const [host, port] = process.argv[3].split(":")
const proxy = createServer((near) => {
  const far = dial(+port, host)
  let left = 50_000
  for (const [source, sink] of [
    [near, far],
    [far, near],
  ]) {
    source.on("data", (data) => {
      if (left > 0) sink.write(data.subarray(0, left))
      if ((left -= data.length) <= 0) sink.end()
    })
    source.on("error", () => {}).on("close", () => sink.end())
  }
}).listen(0, "127.0.0.1")
await new Promise((resolve) => proxy.on("listening", resolve))

const texts = Array.from({ length: 1000 }, (_, number) => String(number).padStart(200, "0"))
async function step(name, call) {
  const client = await connect(`ws://127.0.0.1:${proxy.address().port}`)
  const got = []
  for await (const item of await call(client)) got.push(item)
  console.log(name, got.length, got.every((item, at) => (item.text ?? texts[at]) === texts[at]))
  client.close()
}
await step("batch", (client) => client.publishBatch(texts.map((text) => ["t", text])))
await step("rows", (client) => Promise.all(texts.map((text) => client.table("t").put(text.slice(-4), text))))
await step("backlog", (client) => client.subscribe("t", { until: "last" }))
await step("watch", (client) => client.table("t").watch().current())
process.exit()
