// Does what people do who are new to the client, and prints how each case ends.
const later = setTimeout
globalThis.setTimeout = (work, ms) => later(work, ms === 30_000 ? 50 : ms) // nobody waits that long for a token here

const [module, server] = process.argv.slice(2)
const { connect } = await import(module)
const client = await connect(server)
const acks = await client.publishMany("few", ["1", "2", "3"])
const few = () => client.subscribe("few", { start: acks[0].seq, until: "last" })
const closed = few()
let tokens = 0

const cases = {
  "two loops over one subscription": async () => {
    const feed = few()
    await Promise.all([feed.next(), feed.next()])
  },
  "a message, and then lists": async () => {
    const feed = few()
    const seen = [(await feed.next()).value]
    for await (const batch of feed.batches()) seen.push(...batch)
    return seen.map((message) => message.text).join(" ")
  },
  "close inside the loop": async () => {
    const seen = []
    for await (const message of closed) {
      seen.push(message.text)
      closed.close()
    }
    return seen.join(" ")
  },
  "the place after that": () => String(closed.nextSeq - acks[0].seq + 1),
  "more than may wait": () => client.publishMany("many", new Array(70).fill(new Uint8Array(1_000_000))),
  "a delay that is over": () => client.publishLater("later", "x", { delay: -1 }),
  "no word of when": () => client.publishLater("later", "x"),
  "a time that no log can have": () => client.publishLater("later", "x", { at: new Date(Date.UTC(2560, 0)) }),
  "a time without an end": () => client.work("group", "few", { ackTimeout: Infinity }).next(),
  "a topic that is far too long": () => client.publish("a".repeat(65_537), "x"),
  "headers with half a character": () => client.publish("few", "x", { headers: { "\ud83d": "a", "\ud83e": "b" } }),
  "a topic with half a character": () => client.publish("\ud83d", "x"),
  "more headers than others read": () => client.publish("few", "x", { headers: { ...new Array(4097).fill("x") } }),
  "a topic that is missing": () => client.subscribe(null).next(),
  "a filter that its escapes make too long": async () => {
    try {
      await client.subscribe(encodeURIComponent("级".repeat(30))).next()
    } catch (error) {
      return /has 90 without the escapes/.test(error.message) && error.code
    }
  },
  "more filters than a node takes": () => client.subscribe(new Array(65).fill("few")).next(),
  "more old messages than a node looks for": () => client.subscribe("few", { start: -10_001 }).next(),
  "closed while a node does not answer": async () => {
    globalThis.WebSocket = class { close() {} } // prettier-ignore
    const feed = (await connect("ws://127.0.0.1:1")).subscribe("few")
    later(() => feed.close())
    return String((await Promise.race([feed.next(), new Promise((tell) => later(tell, 20_000, {}))])).done)
  },
  "a token that never comes": async () => {
    const other = await connect(server, { timeout: 60, token: () => (tokens++ ? "" : new Promise(() => {})) })
    await other.publish("few", "4")
    return "stored"
  },
  "workers without a cluster": async () => {
    const jobs = (await connect("127.0.0.1:1")).work("group", "few", { timeout: 0.3 })
    let count = 0
    await Promise.race([1, 2, 3].map(() => jobs.next().catch(() => count++)))
    await new Promise((go) => later(go))
    jobs.close()
    return String(count)
  },
  "messages for the same time": async () => {
    const feed = client.subscribe("timed", { start: "new" })
    await feed.ready()
    const at = new Date(Date.now() + 1500)
    for (const text of "123456789") await client.publishLater("timed", text, { at })
    const seen = []
    for await (const message of feed) if (seen.push(message.text) === 9) break
    return seen.join("")
  },
  "a job that is confirmed inside its transaction, and again": async () => {
    const jobs = client.work("early", "few")
    const job = (await jobs.next()).value
    const stored = await jobs.transaction(job, (result) => {
      result.publish("results", "x")
      job.ack()
    })
    const again = await jobs.transaction(job, (result) => result.publish("results", "x")).catch((error) => error.code)
    await jobs.leave()
    return `${stored?.length} ${job.ended} ${again}`
  },
  "a transaction with too much": async () => {
    const jobs = client.work("large", "few")
    const job = (await jobs.next()).value
    const stored = await jobs.transaction(job, (result) => {
      for (const _ of [1, 2]) result.publish("results", new Uint8Array(600_000))
    })
    await jobs.leave()
    return `${stored} ${job.ended}`
  },
  "closed before a job is confirmed": async () => {
    const other = await connect(server)
    const jobs = other.work("unsure", "few")
    const { value } = await jobs.next()
    value.ack()
    const flushed = jobs.flush()
    other.close()
    await flushed
  },
  "closed while there is no cluster": async () => {
    const other = await connect("127.0.0.1:1", { timeout: 1e6 })
    const [feed, more] = [1, 2].map(() => other.subscribe("few", { start: "new" }))
    const asked = other.ask("log_info").catch((error) => error.code)
    feed.close()
    const ends = [await feed.next()]
    other.close()
    ends.push(await more.next())
    return `${await asked} ${ends.map((end) => end.done)}`
  },
  "a subscription of a closed client": async () => {
    const other = await connect(server)
    other.close()
    return other.subscribe("few").next()
  },
}
const results = {}
for (const [name, run] of Object.entries(cases))
  results[name] = await Promise.resolve()
    .then(run)
    .catch((error) => `${error.code} ${error.outcome}`)
console.log(JSON.stringify(results))
process.exit(0)
