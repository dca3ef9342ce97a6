// Uses several logs with one client, and prints "done". `admin` creates and removes them, so the client is not told.
import assert from "node:assert/strict"

const [module, servers, nodes = servers] = process.argv.slice(2)
const { connect } = await import(module)
const clients = []
const open = async (at = servers) => clients[clients.push(await connect(at, { timeout: 100 })) - 1]
const [admin, client] = [await open(nodes), await open()]
const create = (name) => admin.ask("log_create", { name, filters: [`${name}.>`] })
const range = (length) => Array.from({ length }, (_, index) => index)
const take = async (feed, count) => {
  const found = []
  while (found.length < count) found.push((await feed.next()).value)
  return found
}
const texts = (messages, log) => messages.filter((message) => message.log === log).map((message) => message.text)

// A running subscription finds a new log. A publisher with old routes keeps each topic's order.
const all = client.subscribe(">", { start: "new" })
await all.ready()
const before = all.place
assert.match(before, /^\d+@\w{8}$/)
const stale = await open()
await stale.publish("m.a", "first")
await create("js")
const empty = (await open()).subscribe("js.>")
await empty.ready()
assert.match(empty.place, /^js:1@\w{8}$/)
const sent = []
for (const number of range(200)) {
  sent.push(stale.publish(number % 2 ? "js.a" : "m.a", `${number}`))
  if (number % 10 === 0) await new Promise((resolve) => setTimeout(resolve))
}
assert.deepEqual((await Promise.all(sent)).map((ack) => ack.log), range(200).map((number) => (number % 2 ? "js" : "main"))) // prettier-ignore
const expected = { main: ["first", ...range(100).map((number) => `${2 * number}`)], js: range(100).map((number) => `${2 * number + 1}`) }
const begun = await take(all, 150)

// A place resumes each log, also one that was saved before the log existed.
const rest = await take((await open()).subscribe(">", { start: all.place }), 51)
const again = []
for await (const message of (await open()).subscribe(">", { start: before, until: "last" })) again.push(message)
for (const log of ["main", "js"])
  for (const messages of [[...begun, ...rest], again]) assert.deepEqual(texts(messages, log), expected[log])
await take(all, 51)
assert.match(all.place, /^main:\d+@\w{8},js:101@\w{8}$/)

// What holds only within a log is refused with both names, also by a client that does not know the routes yet.
const spans = { code: "bad_request", message: /main.*js/ }
for (const getClient of [async () => client, open]) {
  await assert.rejects((await getClient()).publishBatch([["m.a", "x"], ["js.a", "x"]]), spans) // prettier-ignore
  await assert.rejects((await getClient()).subscribe(">", { start: 2 }).next(), spans)
  await assert.rejects((await getClient()).work("both", ["m.a", "js.a"]).next(), spans)
}
assert.equal((await (await open()).subscribe("js.a", { start: 100 }).next()).value.text, "199")
assert.equal((await client.log("js").subscribe(">", { start: -1 }).next()).value.text, "199")

// Groups, delayed messages and replies.
const jobs = (await open()).work("in-js", "js.a", { credit: 1 })
const { value: job } = await jobs.next()
assert.deepEqual([job.log, job.text], ["js", "1"])
assert.equal((await jobs.transaction(job, (result) => result.publish("js.b", "done")))[0].log, "js")
await jobs.leave()
const found = (await open()).work("in-js")
assert.equal((await found.next()).value.log, "js")
await assert.rejects(client.work("nowhere").next(), { message: /new group needs/ })
assert.equal((await (await open(nodes)).setGroup("in-js", { maxDeliver: 3 })).options.max_deliver, 3)
await (await open()).work("twice", "js.a").next()
await (await open()).work("twice", "m.a").next()
await assert.rejects((await open(nodes)).seekGroup("twice", "first"), spans)
assert.equal((await client.log("js").work("in-each", ">").next()).value.log, "js")
assert.equal((await client.log("main").work("in-each", ">").next()).value.log, "main")
const later = await (await open()).publishLater("js.c", "later", { delay: 600 })
const [pending] = await (await open()).delayed("js.*")
assert.deepEqual([later.log, await client.cancelDelayed(pending.id)], ["js", "cancelled"])
const requests = client.subscribe("js.ask", { start: "new" })
await requests.ready()
requests.next().then(({ value }) => client.reply(value, "pong"))
assert.equal((await client.request("js.ask", "ping")).text, "pong")
await take(all, 2)

// A deletion is in the log of its message, also for a client that does not know the routes yet.
const rude = await client.publish("js.d", "rude")
await take(all, 1)
assert.equal((await (await open()).deleteMessage("js.d", rude.seq)).log, "js")
assert.deepEqual(texts(await take((await open()).subscribe("$sys.deleted.js.*"), 1), "js"), [`${rude.seq}`])
assert.deepEqual(texts((await client.history(["js.d", "$sys.deleted.js.d"])).messages, "js"), [`${rude.seq}`])

// A removed log is reported once, and its topics are in main again.
const saved = all.place
await admin.ask("log_remove", { name: "js" })
const gone = { code: "unknown_log", message: /log js/ }
await assert.rejects(all.next(), gone)
await assert.rejects(take(found, 100), gone)
const resumed = (await open()).subscribe(">", { start: saved })
await assert.rejects(resumed.next(), gone)
assert.equal((await client.publish("js.a", "in main")).log, "main")
for (const feed of [all, resumed]) assert.deepEqual(texts(await take(feed, 1), "main"), ["in main"])

for (const opened of clients) opened.close()
console.log("done")
