// Runs the case that is named first, with one client, and prints its result.
import assert from "node:assert/strict"
import { randomBytes } from "node:crypto"

const [module, name, servers, argument] = process.argv.slice(2)
const { connect, notification } = await import(module)
const client = await connect(servers, { timeout: 100, token: name === "refused" ? argument : undefined })
const range = (length) => Array.from({ length }, (_, index) => index)
const take = async (feed, count) => {
  const found = []
  for await (const message of feed) if (found.push(message) === count) return found
}

const cases = {
  /** Every subscription gets exactly its own messages, in order. */
  many: async () => {
    const feeds = range(+argument).map((user) => client.subscribe(`user.${user}`, { start: "new" }))
    await Promise.all(feeds.map((feed) => feed.ready()))
    const reading = Promise.all(feeds.map((feed) => take(feed, 3)))
    for (const round of range(3)) await Promise.all(feeds.map((_, user) => client.publish(`user.${user}`, [user, round])))
    const found = (await reading).map((messages) => messages.map((message) => message.json()))
    assert.deepEqual(found, feeds.map((_, user) => range(3).map((round) => [user, round]))) // prettier-ignore
  },
  /** The first is not read while more than its credit is published. Others fail, come and go meanwhile. */
  slow: async () => {
    const [slow, fast] = [client.subscribe("big"), client.subscribe("big")]
    await Promise.all([slow.ready(), fast.ready()])
    const reading = take(fast, 12)
    const acks = await client.publishMany("big", new Array(12).fill(new Uint8Array(500_000)))
    await assert.rejects(client.subscribe("not a filter").next(), { code: "bad_topic" })
    for (const _ of range(10)) await take(client.subscribe("big", { start: 12 }), 1)
    const seqs = (messages) => messages.map(({ seq }) => seq)
    assert.deepEqual(seqs(await reading), seqs(acks))
    assert.deepEqual(seqs(await take(slow, 12)), seqs(acks))
  },
  /** The slots of closed subscriptions are used again. */
  reused: async () => {
    await client.subscribe("stays").ready()
    await client.publish("t", "x")
    for (const _ of range(150)) await take(client.subscribe("t"), 1)
  },
  /** The link is so slow that no large batch ends. */
  large: async () => {
    await client.publishOnce("first", [["orders", "tea"]])
    let ended = 0
    const part = () => randomBytes(900_000)
    const calls = range(4).map(() => client.publishOnce("import", [["import", part()]]))
    calls.push(...range(40).map(() => client.publishLater("import", part(), { delay: 60 }))) // more than there are slots
    for (const call of calls) call.then(() => ended++, () => {}) // prettier-ignore
    await client.publishOnce("second", [["orders", "tea"]]) // by now the large ones have been hashed and sent
    await client.publishOnce("third", [["orders", "tea"]])
    return ended
  },
  content: async () => {
    const own = { headers: { "Content-Type": "text/csv" } }
    await client.publishBatch([["c", { id: "é" }], ["c", [1]], ["c", "text"], ["c", Uint8Array.of(1)], ["c", "a,b", own]]) // prettier-ignore
    for (const wrong of [1, null, new Map(), new Date(), new ArrayBuffer(1)])
      await assert.rejects(client.publish("c", wrong), TypeError)
    await client.table("t").put("k", { n: 1 })
    assert.deepEqual((await client.table("t").get("k")).json(), { n: 1 })
    assert.ok(notification("anna", "Hi")[1] instanceof Uint8Array)
    // These fit only without a content type.
    await client.publish("large", "x".repeat((1 << 20) - 80))
    await client.publishBatch(range(10_000).map(() => ["large", "x".repeat(80)]))
    return (await take(client.subscribe("c"), 5)).map(({ text, headers }) => [text, headers])
  },
  request: async () => {
    const answering = (async () => {
      for (const request of (await take(client.subscribe("ask"), 20)).reverse())
        await client.reply(request, { double: 2 * request.json()[0] }, { allow: "devices.>" })
    })()
    const replies = await Promise.all(range(20).map((number) => client.request("ask", [number])))
    assert.deepEqual(replies.map((reply) => reply.json().double), range(20).map((number) => 2 * number)) // prettier-ignore
    await answering
    const wants = (topic) => ({ headers: { "response-topic": topic } })
    for (const [request, allow] of [[replies[0]], [wants("$push.notify"), ">"], [wants("orders.eu")]])
      await assert.rejects(client.reply(request, "x", { allow }), { code: "bad_request" })
    await assert.rejects(client.request("nobody", "x", { timeout: 0.3 }), { code: /timeout|outcome_unknown|not_sent/ })
    const waiting = assert.rejects(client.request("closed", "x"), { outcome: "unknown" })
    await take(client.subscribe("closed"), 1)
    client.close()
    await waiting
  },
  refused: async () => {
    console.warn = () => {}
    const calls = [
      () => client.publish("t", "x"),
      () => client.subscribe("t", { timeout: Infinity }).next(),
      () => client.work("g", "t").next(),
      () => client.table("t").get("k"),
      () => client.table("t").watch().next(),
      () => client.request("t", "x"),
      () => client.tables(),
    ]
    for (const _ of range(2))
      await Promise.all(calls.map((call) => assert.rejects(call(), { code: "bad_token", outcome: "definite" })))
  },
}
console.log(JSON.stringify((await cases[name]()) ?? "done"))
client.close()
