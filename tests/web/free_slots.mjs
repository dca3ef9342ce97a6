// A worker with one running job gives back the others. It prints "done" if all assertions hold.
import assert from "node:assert/strict"
import { setTimeout } from "node:timers/promises"

const [module, server, mode, why] = process.argv.slice(2)
const { connect } = await import(module)
const client = await connect(server)
const group = `slots-${mode}-${why}`
async function untilHeld(count) {
  while ((await client.ask("group_info", { group })).held !== count) await setTimeout(50)
}

await Promise.all(Array.from({ length: 20 }, (_, number) => client.publish(group, `${number}`, { key: `${number}` })))
const first = client.work(group, group, { mode })
if (why === "busy") await first.next()
else {
  await first.nextBatch(1) // so it prefetches up to its credit
  await untilHeld(20)
}
if (why === "stopped") {
  first.stop()
  await untilHeld(1)
}

const second = client.work(group)
for (let count = 0; count < 19; count++) {
  const { value: job } = await second.next()
  assert.equal(job.deliveries, 1)
  job.ack()
}
await second.leave()
await first.leave()
await client.close()
console.log("done")
