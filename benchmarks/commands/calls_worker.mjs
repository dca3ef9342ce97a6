// Makes the calls of calls.py with one JavaScript client. An empty line of input asks for their names.
// Any other has a name, a number of callers and the seconds, and is answered with the number of calls that were made.
import { createInterface } from "node:readline"

const [library, server] = process.argv.slice(2)
const { connect } = await import(library)
const client = await connect(server, { timeout: 60_000 })
const [rows, own] = [client.table("rows"), client.table("own")]
const [TEXT, FOUND, CAUSAL] = ["x".repeat(128), 10, { linearizable: false }]

const digits = (number, width) => String(number % 10 ** width).padStart(width, "0")
const tenKeys = (n) => Array.from({ length: FOUND }, (_, step) => digits(n + step * 97, 3))
const publishLater = () => client.publishLater("later", TEXT, { at: new Date(Date.now() + 3_600_000) })

function requireFound(found, expected = FOUND) {
  if (found !== expected) throw new Error(`a read found ${found} rows or messages instead of ${expected}`)
}

const get = (options) => async (_, n) => requireFound((await rows.get(digits(n, 3), options))?.key, digits(n, 3))
const getMany = (options) => async (_, n) => requireFound((await rows.getMany(tenKeys(n), options)).size)
const scan = (options) => async (_, n) => requireFound((await rows.page(digits(n, 2), options)).rows.length)

const calls = {
  "causal get": get(CAUSAL),
  get: get(),
  "causal get_many": getMany(CAUSAL),
  get_many: getMany(),
  "causal scan": scan(CAUSAL),
  scan: scan(),
  history: async (_, n) => requireFound((await client.history(`chat.${n % 100}`, { limit: FOUND })).messages.length),
  count: async (_, n) => requireFound(await client.count(`chat.${n % 100}`)),
  subscribe: async (_, n) => {
    for await (const message of client.subscribe(`chat.${n % 100}`, { start: "first" })) return message
  },
  publish: () => client.publish("orders", TEXT),
  publish_once: (_, n) => client.publishOnce(`k${n}`, [["orders", TEXT]]),
  publish_later: publishLater,
  "publish_later and cancel": async () => requireFound(await client.cancelDelayed(await publishLater()), "cancelled"),
  put: (caller) => own.put(caller.name, TEXT),
  "conditional put": async (caller) => (caller.seq = (await own.put(caller.name, TEXT, { ifSeq: caller.seq })).seq),
  update: (caller, n) => own.update(caller.name, () => String(n)),
  "rooms.add": (caller, n) => client.rooms.add(caller.name, `u${n}`),
  notify: (_, n) => client.notify(`u${n % 1000}`, "Your order is on its way"),
  withdraw: (_, n) => client.withdraw(`u${n % 1000}`, n.toString(16).padStart(16, "0")),
  "publish and delete_message": async () => client.deleteMessage("orders", (await client.publish("orders", TEXT)).seq),
  request: () => client.request("ask", TEXT),
}

let next = 0

async function repeat(name, callers, seconds) {
  const [first, deadline] = [next, performance.now() + 1000 * seconds]
  async function callOn(_, place) {
    const caller = { name: `c${first}-${place}`, seq: 0 }
    do await calls[name](caller, next++)
    while (performance.now() < deadline)
  }
  await Promise.all(Array.from({ length: callers }, callOn))
  return { calls: next - first }
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(line ? await repeat(...JSON.parse(line)) : Object.keys(calls)))
}
client.close()
