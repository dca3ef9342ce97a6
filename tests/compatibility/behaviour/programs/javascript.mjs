// Runs one JavaScript program, and prints its counts. The arguments are its function and the deployment.
// The jobs and their durations are those of backlog.py.
import assert from "node:assert/strict"
import { randomBytes } from "node:crypto"
import { readFileSync } from "node:fs"
import { setTimeout as sleep } from "node:timers/promises"
import { pathToFileURL } from "node:url"

const BATCH_MESSAGES = 100
const TEXT_BYTES = 3000
const deployment = JSON.parse(process.argv[3])
const { connect } = await import(pathToFileURL(`${deployment.package}/web/sdk/dist/lanyinglog.js`))

async function publish(client, topic, { from, to }) {
  for (let first = from; first < to; first += BATCH_MESSAGES) {
    const batch = []
    for (let number = first; number < first + BATCH_MESSAGES; number++) {
      batch.push([topic, { number, text: randomBytes(TEXT_BYTES / 2).toString("hex") }])
    }
    await client.publishBatch(batch)
  }
}

class Starts {
  counts = { operations: 0, "out of order": 0, repeated: 0 }
  #seen = new Set()
  #newest = 0

  note({ number }) {
    if (number < this.#newest) this.counts["out of order"]++
    if (this.#seen.has(number)) this.counts.repeated++
    this.#newest = Math.max(this.#newest, number)
    this.#seen.add(number)
    this.counts.operations = this.#seen.size
  }
}

// The only worker of a shared group, with a client certificate.
async function worker() {
  const total = 2000
  const tls = { ca: readFileSync("ca.pem"), cert: readFileSync("app.pem"), key: readFileSync("app.key") }
  const client = await connect(deployment.servers, { tls })
  await publish(client, deployment.name, { from: 0, to: total })
  const starts = new Starts()
  const jobs = client.work(deployment.name, deployment.name)
  await jobs.run(async (job) => {
    starts.note(job.json())
    if (starts.counts.operations === total) jobs.stop()
    if (starts.counts.operations === 300) await sleep(1500)
    if (starts.counts.operations % 200 === 0) await sleep(150)
  })
  await jobs.leave()
  client.close()
  assert.equal(starts.counts.operations, total)
  return starts.counts
}

// A chat page, with a WebSocket and a token. In each of its channels it reads the history, and then new messages.
async function page() {
  const client = await connect(`ws://${deployment.web}`, { token: async () => deployment.token })
  const topics = Array.from({ length: 4 }, (_, channel) => `${deployment.name}.${channel}`)
  const received = await Promise.all(topics.map((topic) => followChannel(client, topic)))
  client.close()
  return { operations: received.reduce((sum, messages) => sum + messages) }
}

async function followChannel(client, topic) {
  const history = 100
  const total = 200
  await publish(client, topic, { from: 0, to: history })
  let received = 0
  for await (const message of client.subscribe(topic)) {
    assert.equal(message.json().number, received)
    received++
    if (received === history) await publish(client, topic, { from: history, to: total })
    if (received === total) break
  }
  assert.equal(received, total)
  return received
}

const program = { worker, page }[process.argv[2]]
console.log(JSON.stringify(await program()))
