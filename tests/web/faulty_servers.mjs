// Subscribes at nodes that do what no good node does, and prints what it saw. The name of the case comes first.
import { readFileSync } from "node:fs"
import { Socket } from "node:net"
import { setFlagsFromString } from "node:v8"
import { runInNewContext } from "node:vm"

const [module, name, ...servers] = process.argv.slice(2)
const { connect, parts } = await import(module)

/** All seqs and errors, until seq `last` or as many errors. */
async function seen(feed, last) {
  const found = []
  while (found.at(-1) !== last && found.length < 9)
    await feed.next().then(
      ({ value }) => found.push(value.seq),
      (error) => found.push(error.code),
    )
  feed.close()
  return found
}

/** These are closed at the end. */
const clients = []
const open = async (...options) => clients[clients.push(await connect(...options)) - 1]
const after = (seconds, value) => new Promise((tell) => setTimeout(tell, 1000 * seconds, value))
const ending = (call) => call.then(() => "done", ({ code, outcome }) => `${code} ${outcome}`) // prettier-ignore

async function transactionEnding(jobs, job) {
  let ended
  await job.run(async () => (ended = await ending(jobs.transaction(job, (result) => result.publish("out", "x")))))
  return ended
}

const cases = {
  /** Closes it while it waits for its first answer. The program ends if no connection is left. */
  closed: async () => {
    const feed = (await connect(servers)).subscribe("t")
    const write = Socket.prototype.write
    Socket.prototype.write = function (data, ...more) {
      if (data[4] === 3) queueMicrotask(() => feed.close()) // the kind of the frame: subscribe
      return write.call(this, data, ...more)
    }
    return (await feed.next()).done
  },
  /** Begins at either node. */
  damaged: async () => {
    const found = []
    for (const random of [0, 0.99]) {
      Math.random = () => random
      found.push(await seen((await connect(servers)).subscribe("t"), 3))
    }
    return found
  },
  trimmed: async () => seen((await connect(servers)).subscribe("t", { start: 1 }), 9),
  /** Each of the lists is in the one before it, and says that it has 30 million elements. */
  announced: () => {
    const [Cursor, , , , draftOf, , , encodeRuns] = parts
    const headers = new Uint8Array(300).map((_, index) => [0xdd, 1, 0xc9, 0xc3, 0x80][index % 5])
    const [run] = encodeRuns([{ ...draftOf("t", "x"), headers }])
    const cursor = new Cursor([">"], { seq: 1 })
    cursor.subscribed(1)
    cursor.pushed({ prev: 0, through: 1, purged: 0, items: [{ firstSeq: 1, timestamp: 1n, count: 1, run }] })
    return [cursor.take()].flat().map((message) => [message.text, message.headers])
  },
  forgotten: async () => {
    const client = await connect(servers)
    const fail = async () => {
      const feed = client.subscribe("t", { timeout: 0.01 })
      await feed.next().catch(() => {})
      return new WeakRef(feed)
    }
    const failed = await fail()
    await new Promise(setImmediate)
    setFlagsFromString("--expose-gc")
    runInNewContext("gc")()
    return failed.deref() === undefined
  },
  refused: async () => {
    const feed = (await connect(servers)).subscribe("t", { timeout: 1 })
    return feed.ready().catch((error) => error.code)
  },
  restored: async () => {
    const client = await open(servers)
    await client.publish("t", "x")
    const feed = client.subscribe("t", { start: "new", until: "last" })
    await feed.ready()
    return [feed.nextSeq, (await Promise.race([feed.next(), after(2, {})])).done]
  },
  /** The program ends if no connection is left. */
  "full storage": async () => {
    globalThis.sessionStorage = { getItem: () => null, setItem: () => { throw new Error("no room") } } // prettier-ignore
    return (await connect(servers)).subscribe("t", { remember: "t" }).next().catch((error) => error.message)
  },
  "late reader": async () => {
    const feed = (await open(servers)).subscribe("t", { timeout: 0.5 })
    await after(2)
    return ending(feed.next())
  },
  "far away": async () => {
    const [server, ...files] = servers
    const [ca, cert, key] = files.map((file) => readFileSync(file))
    return ending((await open(server, { tls: { ca, cert, key }, timeout: 5 })).subscribe("t").next())
  },
  transferred: async () => ending((await open(servers)).ask("transfer", { node: "n2" })),
  "key removed": async () => {
    const client = await open(servers)
    const remove = () => ending(client.ask("key_remove", { key: "web" }))
    return [await remove(), await remove()]
  },
  /** How a write, a subscription and a read end. */
  "too old": async () => {
    const client = await open(servers, { timeout: 5 })
    const calls = [client.publish("t", "x"), client.subscribe("t").next(), client.table("t").get("k")]
    return Promise.all(calls.map((call) => call.catch(({ code, outcome, message }) => [code, outcome, message])))
  },
  published: async () => ending((await open(servers)).publish("t", "x")),
  /** The first node does not lead, the second one does not answer, and the third one has a full disk. */
  later: async () =>
    Promise.all(
      servers.map(async (server) =>
        ending((await open(server)).publishLater("t", "x", { delay: 1, timeout: 0.5 })),
      ),
    ),
  "one is forbidden": async () => {
    const client = await open(servers)
    return Promise.all(["mine", "yours", "mine"].map((topic) => ending(client.publish(topic, "x"))))
  },
  idle: async () => {
    const client = await open(servers)
    await client.publish("t", "1")
    const { performance } = globalThis
    globalThis.performance = { now: () => performance.now() + 3_601_000 }
    return ending(client.publish("t", "2"))
  },
  /** The machine stands still between its two parts. */
  list: async () => {
    const { setInterval, performance } = globalThis
    let late = 0
    globalThis.performance = { now: () => performance.now() + late }
    globalThis.setInterval = (...more) => {
      late = 60_000
      return setInterval(...more)
    }
    const client = await open(servers, { timeout: 30 })
    return ending(client.publishMany("t", [new Uint8Array(150_000), new Uint8Array(150_000)]))
  },
  "refused list": async () =>
    ending((await open(servers)).publishMany("t", new Array(12).fill(new Uint8Array(190_000)))),
  "too large": async () => {
    const client = await open(servers)
    const result = await ending(client.publishMany("t", ["1", new Uint8Array(1 << 20), "3"]))
    const found = []
    for await (const { text } of client.subscribe("t", { until: "last" })) found.push(text)
    return [result, found]
  },
  left: async () => {
    const jobs = (await connect(servers)).work("g", "t", { timeout: 0.5 })
    ;(await jobs.next()).value.ack()
    return ending(jobs.leave())
  },
  many: async () => {
    const client = await open(servers)
    await Promise.all(Array.from({ length: 200 }, () => client.subscribe("t").ready()))
  },
  /** It has found the leader before. */
  spread: async () => {
    const client = await open(servers)
    await client.publish("t", "x")
    // One at a time: on a busy machine 90 handshakes at once time out, and their retries do too.
    for (let number = 0; number < 90; number++) {
      const feed = client.subscribe("t")
      await feed.ready()
      feed.close()
    }
  },
  token: async () => {
    let asked = 0
    const token = () => {
      asked++
      return after(0.5, "")
    }
    const feed = (await open(servers, { token })).subscribe("t")
    const other = (await open(servers)).subscribe("t")
    await other.ready()
    other.close()
    await feed.ready()
    return asked
  },
  "refused worker": async () => {
    const jobs = (await open(servers)).work("g", "t", { timeout: 0.5 })
    return Promise.race([ending(jobs.next()), after(5)])
  },
  "busy worker": async () => {
    const jobs = (await open(servers)).work("g", "t", { timeout: 0.1 })
    await after(1.5)
    return ending(jobs.next())
  },
  "forgotten worker": async () => {
    const jobs = (await open(servers)).work("g", "t", { timeout: 0.5 })
    const first = await ending(jobs.next())
    await after(2)
    return [first, await ending(jobs.next())]
  },
  "late result": async () => {
    const jobs = (await open(servers)).work("g", "t")
    const { value: job } = await jobs.next()
    let late
    await jobs.transaction(job, (result) => void (late = after(0.1).then(() => result.publish("t", "x"))))
    return late.then(() => "lost", () => "refused") // prettier-ignore
  },
  transaction: async () => {
    const jobs = (await open(servers)).work("g", "t")
    return transactionEnding(jobs, (await jobs.next()).value)
  },
  "joint transaction": async () => {
    const jobs = (await open(servers)).work("g", "t")
    const taken = []
    while (taken.length < 12) taken.push(...(await jobs.nextBatch(12)))
    return Promise.all(taken.map((job) => transactionEnding(jobs, job)))
  },
  /** One is refused, and the other one does not come. */
  "bad token": async () => {
    const warned = new Set()
    console.warn = (...outcomes) => warned.add(outcomes.join(" "))
    const token = () => Promise.reject(new Error("log in first"))
    for (const options of [{}, { token }])
      await ending((await open(servers, options)).subscribe("t", { timeout: 0.2 }).next())
    return [...warned]
  },
  "closed worker": async () => {
    const jobs = (await open(servers)).work("g", "t")
    const { value: job } = await jobs.next()
    jobs.close()
    return job.lost
  },
  /** In a hidden page an interval soon has a minute at least. */
  hidden: async () => {
    globalThis.setInterval = () => 0
    const { value: job } = await (await open(servers)).work("g", "t").next()
    await job.run(() => after(2))
  },
  /** The changes before each `forbidden`. */
  presence: async () => {
    const changes = (await open(servers[0])).presence("t")
    const found = [[]]
    while (found.length <= 7)
      await changes.next().then(
        ({ value: { user, online, count } }) => found.at(-1).push([user, online, count]),
        (error) => found.push(error.code === "forbidden" ? [] : error.code),
      )
    return found.slice(0, -1)
  },
  takeover: async () => {
    const client = await open(servers, { timeout: 3 })
    const later = () => ending(client.publishLater("t", "x", { delay: 1 }))
    return [await later(), await later()]
  },
  useless: async () => {
    const feed = (await connect(servers)).subscribe("t", { timeout: 2 })
    return feed.next().catch((error) => error.code)
  },
}
console.log(JSON.stringify((await cases[name]()) ?? null))
for (const client of clients) client.close()
