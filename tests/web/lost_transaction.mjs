// A handler goes on after its transaction only if that was committed. It prints "done" if that holds.
import assert from "node:assert/strict"
import net from "node:net"

const [module, server] = process.argv.slice(2)
const { connect } = await import(module)
const client = await connect(server)
const observer = await connect(server)
console.warn = () => {}

/** Runs a handler with a transaction. Resolves to its acks, or to the error that has ended the handler. */
async function handle(jobs, job, make) {
  let outcome
  await job.run(async () => {
    outcome = await jobs.transaction(job, make).catch((error) => {
      throw (outcome = error)
    })
  })
  return outcome
}

/** Resolves to the socket that next writes `text`. Its replies are dropped from then on. */
function deafenAt(text) {
  const { write } = net.Socket.prototype
  return new Promise((resolve) => {
    net.Socket.prototype.write = function (bytes, ...more) {
      if (Buffer.from(bytes).includes(text)) {
        net.Socket.prototype.write = write
        this.pause()
        resolve(this)
      }
      return write.call(this, bytes, ...more)
    }
  })
}

// The worker has lost its job.
await client.publish("lost.orders", "x")
const jobs = client.work("lost", "lost.orders", { maxDeliver: 1 })
const take = async () => (await jobs.next()).value
const lose = async () => {
  const job = await take()
  await observer.seekGroup("lost", "first")
  return job
}
const bill = (result) => result.publish("lost.bills", "x")
const error = await handle(jobs, await lose(), bill)
assert.deepEqual([error.code, error.outcome], ["lost", "definite"])
assert.equal(await jobs.transaction(await lose(), bill), null)
const rejected = await lose()
assert.equal(await handle(jobs, rejected, (result) => (bill(result), rejected.reject())), null)
await jobs.leave()

// The replies are lost. With twelve jobs, the transactions are joined.
for (const count of [1, 12]) {
  const name = `unanswered${count}`
  await Promise.all(Array.from({ length: count }, () => client.publish(name, "x")))
  const worker = client.work(name, name)
  const batch = []
  while (batch.length < count) batch.push((await worker.next()).value)
  const deaf = deafenAt(`${name}.bills`)
  const outcomes = batch.map((job) => handle(worker, job, (result) => result.publish(`${name}.bills`, `${job.seq}`)))
  const bills = new Map()
  for await (const message of observer.subscribe(`${name}.bills`, { start: "first" }))
    if (bills.set(Number(message.text), message).size === count) break
  ;(await deaf).destroy()
  for (const [index, acks] of (await Promise.all(outcomes)).entries()) {
    const { seq, timestamp } = bills.get(batch[index].seq)
    assert.deepEqual(acks, [{ log: "main", seq, timestamp, duplicate: false }])
  }
  await worker.leave()
}

// The worker leaves while the transaction's function runs.
await client.publish("left", "x")
const leaving = client.work("left", "left")
const late = await handle(leaving, (await leaving.next()).value, async (result) => {
  await leaving.leave()
  bill(result)
})
assert.equal(late.code, "lost")

await Promise.all([client.close(), observer.close()])
console.log("done")
