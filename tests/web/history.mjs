// Pages backwards and counts, in `main` and in another log, and prints "done".
import assert from "node:assert/strict"

const [module, servers, nodes] = process.argv.slice(2)
const { connect } = await import(module)
const [admin, client] = [await connect(nodes, { timeout: 100 }), await connect(servers, { timeout: 100 })]
const lines = Array.from({ length: 120 }, (_, index) => `${index}`)
const texts = ({ messages }) => messages.map((message) => message.text)

const empty = await client.history("past.a")
assert.deepEqual([empty.messages, empty.more, empty.trimmed], [[], false, false])
await admin.ask("log_create", { name: "older", filters: ["older.>"] }) // the client is not told
for (const [topic, log] of [["older.a", "older"], ["past.a", "main"]]) { // prettier-ignore
  const acks = await admin.publishMany(topic, lines)
  let page = await client.history(topic, { before: acks.at(-1).seq + 1 })
  const [seen, { next }] = [texts(page), page]
  assert.deepEqual([seen.length, page.messages[0].log], [50, log])
  while (page.more) seen.unshift(...texts((page = await client.history(topic, { limit: 35, before: page.before }))))
  assert.deepEqual(seen, lines)
  await client.publish(topic, "later")
  assert.equal((await client.subscribe(topic, { start: next }).next()).value.text, "later")
  assert.equal(await client.count(topic, { after: acks[99].seq }), 21)
}
assert.equal((await client.subscribe("past.a", { start: empty.next }).next()).value.text, "0")

const many = { ...Object.fromEntries(lines.map((line) => [`past.${line}`, 0])), "older.a": 119, "past.a": 0 }
const counts = await client.countMany(many)
assert.deepEqual([Object.keys(counts).length, counts["past.7"], counts["older.a"], counts["past.a"]], [122, 0, 2, 121])

const fresh = await connect(servers, { timeout: 100 })
for (const reader of [fresh, client])
  await assert.rejects(reader.history(["past.a", "older.a"]), { code: "bad_request", message: /main and older/ })
assert.equal((await client.log("older").history(">", { limit: 1 })).messages[0].text, "later")
await assert.rejects(client.log("older").count("past.a"), { code: "wrong_log" })
await assert.rejects(client.history("past.a", { before: "5@00000000" }), { code: "rewound" })
await assert.rejects(client.history("a..b"), { code: "bad_topic" })
for (const options of [{ limit: 0 }, { limit: 1001 }, { before: 0 }, { before: {} }, { befor: 3 }])
  await assert.rejects(client.history("past.a", options), { code: "bad_request" })
await assert.rejects(client.count("past.a", { after: "7" }), { code: "bad_request" })
await assert.rejects(client.countMany(["past.a"]), { code: "bad_request" })

await admin.ask("log_remove", { name: "older" })
for (const opened of [admin, client, fresh]) opened.close()
console.log("done")
