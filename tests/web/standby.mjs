// A standby takes over an exclusive group, and each job names the one before it. It prints "done" if that holds.
import assert from "node:assert/strict"

const [module, server] = process.argv.slice(2)
const { connect } = await import(module)
const client = await connect(server)
const seqs = []
const seen = []

async function finish(jobs, count) {
  const acks = await Promise.all(Array.from({ length: count }, () => client.publish("standby.orders", "x")))
  seqs.push(...acks.map((ack) => ack.seq))
  for (let left = count; left; left--) {
    const { value: job } = await jobs.next()
    seen.push(job.previousSeq)
    await jobs.transaction(job, (result) => result.publish("standby.fills", "x"))
  }
}

const active = client.work("standby", "standby.orders", { mode: "exclusive" })
await finish(active, 1)
const standby = client.work("standby", "standby.orders", { mode: "exclusive" })
await finish(active, 5)
await finish(active, 1)
await active.leave()
await finish(standby, 3)
assert.deepEqual(seen, [null, ...seqs.slice(0, -1)])
await standby.leave()
await client.close()
console.log("done")
