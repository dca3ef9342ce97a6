// A page that chats through an edge. Its arguments are the file of its client, the edge's URL, a token and a timeout.
// Like shop.py, it answers each line of input when two more messages are back, and in the end checks them all.
import assert from "node:assert/strict"
import { createInterface } from "node:readline"
import { setTimeout as sleep } from "node:timers/promises"
import { pathToFileURL } from "node:url"

const TOPIC = "chat.page"
const PAUSE_MS = 200

const [file, server, token, timeout] = process.argv.slice(2)
const { connect } = await import(pathToFileURL(file))
const client = await connect(server, { token, timeout: Number(timeout) })
const sent = []
const received = []
let isClosing = false
let onReceived = () => {}

async function write() {
  while (!isClosing) {
    const text = `${sent.length}`
    await client.publish(TOPIC, text)
    sent.push(text)
    await sleep(PAUSE_MS)
  }
}

async function follow() {
  for await (const message of client.subscribe(TOPIC, { start: "first" })) {
    received.push(message.text)
    onReceived()
  }
}

async function waitReceived(count) {
  const watchdog = setTimeout(() => assert.fail(`only ${received.length} of ${count} are back`), 1000 * timeout)
  while (received.length < count) await new Promise((resolve) => (onReceived = resolve))
  clearTimeout(watchdog)
}

const writing = write()
follow()
for await (const _ of createInterface({ input: process.stdin })) {
  await waitReceived(sent.length + 2)
  console.log(sent.length)
}
isClosing = true
await writing
// A repetition of the last message would arrive before this one.
await client.publish(TOPIC, "end")
await waitReceived(sent.length + 1)
assert.deepEqual(received, [...sent, "end"])
console.log(sent.length)
process.exit()
