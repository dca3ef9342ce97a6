// One bad job in a batch becomes the only dead letter. It prints "done" if all assertions hold.
import assert from "node:assert/strict"

const [module, server, mode] = process.argv.slice(2)
const { connect } = await import(module)
const client = await connect(server)
const group = `failing-${mode}`
const [warnings, errors] = [[], []]
console.warn = (...parts) => warnings.push(parts)
console.error = (...parts) => errors.push(parts)

await Promise.all(Array.from({ length: 40 }, (_, number) => client.publish(group, `${number}`, { key: `${number}` })))
const jobs = client.work(group, group, { mode, backoff: 0 })
let original
function bill(job) {
  if (job.text !== "7") return
  original = job
  throw new Error("no vat\n    at secret (quoted.js:1:1)")
}

let batch = await jobs.nextBatch(40)
assert.equal(batch.length, 40)
await client.setGroup(group, { maxDeliver: 4 })
for (const job of batch) job.release() // deliveries that are no failures
for (let billed = 0; billed < 39 || !errors.length;) {
  batch = await jobs.nextBatch(40)
  await jobs.transaction(batch, () => {
    batch.forEach(bill)
    billed += batch.length
  })
}
await jobs.flush()
const { letters, workers } = await client.ask("group_info", { group })
assert.deepEqual([letters, errors.length, workers[0].process], [1, 1, process.pid])

await client.setGroup(group, { filter: [group, "refunds.>"] })
await client.ask("letters_redrive", { group })
const { value: job } = await jobs.next()
assert.deepEqual([job.originalSeq, job.originalTimestamp], [original.seq, original.timestamp])
assert.match(job.headers["dead-trace"], /\nbill \(.*failing_jobs.mjs:18:\d+\)$/)
assert.doesNotMatch(job.headers["dead-trace"], /secret/)
assert.equal(warnings.filter((parts) => parts.includes("refunds.>")).length, 1)
await jobs.leave()
await client.close()
console.log("done")
