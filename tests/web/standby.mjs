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

// A redriven dead letter comes out of order, so neither it nor the next job names one. The stopped worker yields both.
const take = async (jobs) => (await jobs.next()).value
await client.publish("standby.orders", "bad")
;(await take(standby)).reject()
await standby.flush()
await finish(standby, 1)
standby.stop()
await client.ask("letters_redrive", { group: "standby" })
const successor = client.work("standby", "standby.orders", { mode: "exclusive" })
const letter = await take(successor)
await client.publish("standby.orders", "x")
await client.publish("standby.orders", "x")
letter.release() // it comes again, usually in one frame with the others
const jobs = []
while (jobs.length < 3) {
  jobs.push(await take(successor))
  jobs.at(-1).ack()
}
assert.deepEqual(
  jobs.map((job) => job.previousSeq),
  [null, null, jobs[1].seq],
)
await successor.leave()
await standby.leave()
await client.close()
console.log("done")
