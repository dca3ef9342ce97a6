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

/** The size of the batch in which the first of 16 jobs comes at each of its five attempts. */
async function sizesOfAttempts(name, end, options) {
  const topic = `${group}-${name}`
  await Promise.all(Array.from({ length: 16 }, (_, number) => client.publish(topic, `${number}`)))
  const worker = client.work(topic, topic, { mode, maxDeliver: 5, backoff: 3600 })
  const sizes = []
  while (sizes.length < 5) {
    const batches = []
    while (batches.flat().length < 16) {
      batches.push(await worker.nextBatch(16, options))
      if (batches.at(-1).some((job) => job.text === "0")) sizes.push(batches.at(-1).length)
    }
    for (const job of batches.flat()) end(job)
    await worker.flush()
    await client.ask("group_retry", { group: topic })
  }
  await worker.leave()
  return sizes
}
if (mode === "shared") {
  const fail = (job) => job.fail()
  const delay = (job) => job.fail("429", { delay: 3600 })
  assert.deepEqual((await sizesOfAttempts("default", fail)).slice(1), [16, 16, 16, 1])
  assert.deepEqual((await sizesOfAttempts("never", fail, { splitAfter: null })).slice(1), [16, 16, 16, 16])
  assert.deepEqual((await sizesOfAttempts("delayed", delay, { splitAfter: 1 })).slice(1), [16, 16, 16, 16])
  const [, second, third] = await sizesOfAttempts("early", fail, { splitAfter: 2 })
  assert.deepEqual([second, third], [16, 4])
  await assert.rejects(jobs.nextBatch(16, { splitAfter: 0 }), /splitAfter must be/)

  // A job that has thrown comes alone at its last attempt, although another of its batch has succeeded.
  const topic = `${group}-thrown`
  await client.publishMany(topic, ["duplicate", "bad", "good"])
  const worker = client.work(topic, topic, { maxDeliver: 2, backoff: 3600 })
  const [duplicate, ...others] = await worker.nextBatch(16)
  duplicate.ack()
  await worker.transaction(others, () => assert.fail("one bad row"))
  await worker.flush()
  await client.ask("group_retry", { group: topic })
  assert.deepEqual([others.length, (await worker.nextBatch(16)).length], [2, 1])
  await worker.leave()
}

// An operator's changes reach the jobs that a worker has prefetched.
const [kept, removed] = [`${group}-kept`, `${group}-removed`]
for (const [number, topic] of [kept, removed, kept, removed, kept].entries())
  await client.publish(topic, "", { key: "abbca"[number] })
const behindRunning = Number(mode === "key_shared") // once given back, the last job waits for the first to end
const sole = client.work(kept, [kept, removed], { mode })
async function untilHeld(count) {
  while ((await client.ask("group_info", { group: kept })).held !== count);
}
const [running] = await sole.nextBatch(1)
running.guarded = true
await untilHeld(5)
await client.ask("group_pause", { group: kept, paused: true })
await untilHeld(1)
await client.ask("group_pause", { group: kept, paused: false })
await untilHeld(5 - behindRunning)
await client.setGroup(kept, { filter: kept })
await untilHeld(3)
running.ack()
for (let left = 2; left; left--) {
  const { value: next } = await sole.next()
  assert.deepEqual([next.topic, next.deliveries], [kept, 1])
  next.ack()
}
await sole.leave()
await client.close()
console.log("done")
