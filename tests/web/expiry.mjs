// Reads a log in which some ticks have expired. It prints what each subscription gets, and pauses after the first message.
import { text } from "node:stream/consumers"

const { connect } = await import(process.argv[2])
const client = await connect(process.argv[3])

/** Prints the seqs of `subscription`. After an error it loops again, but only once. */
async function print(name, subscription) {
  const seen = []
  const read = async () => {
    for await (const message of subscription) seen.push(message.seq)
  }
  await read().catch((error) => {
    seen.push(`${error.code}:${error.hint}`)
    return read()
  })
  console.log(name, ...seen)
}

const first = client.subscribe("shop.*", { until: "last" })
console.log("first", (await first.next()).value.seq)
await text(process.stdin)
await print("resumed", first)
await print("orders", client.subscribe("shop.order", { start: 1, until: "last" }))
await print("skipping", client.subscribe("shop.*", { start: 2, until: "last", skipExpired: true }))
await print("ticks", client.subscribe("shop.tick", { start: 2, until: "last" }))
await print("both", client.subscribe("shop.*", { start: 2, until: "last" }))
client.close()
