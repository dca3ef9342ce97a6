// Tables against a real cluster. It prints "done" if all assertions hold.
import assert from "node:assert/strict"
import { setTimeout } from "node:timers/promises"

const { connect } = await import(process.argv[2])
const client = await connect(process.argv[3])
const table = client.table("js")
const pair = (row) => `${row.key}=${row.text.slice(0, 3)}`
const all = async (rows) => {
  const found = []
  for await (const row of rows) found.push(pair(row))
  return found
}

const ack = await table.put("bytes", Uint8Array.of(255, 0), { headers: { a: "b" } })
const { value, seq, timestamp, headers } = await table.get("bytes")
assert.deepEqual([[...value], seq, timestamp, headers], [[255, 0], ack.seq, ack.timestamp, { a: "b" }])
await table.delete("bytes")
assert.equal(await table.get("bytes", { linearizable: false }), null)
for (const wrong of [() => table.put("a", ""), () => table.put("\ud800", "x"), () => table.get(""), () => table.page("", { limit: 0 })])
  await assert.rejects(wrong, { code: "bad_request" })
await assert.rejects(table.get("a", { linearisable: true }), /unknown option linearisable/)
assert.throws(() => table.watch({ onReset() {} }), /precedes the options/)
await assert.rejects(table.get("a", { minSeq: 2 ** 50, timeout: 0.05 }), { code: "unavailable" })

// Each value fills a page. The keys are in the order of their UTF-8, which is not JavaScript's.
const [first, second, third] = ["k", "k\uffee", "k😀"]
const large = (text) => new TextEncoder().encode(text.padEnd(256 << 10))
await client.publishBatch([first, second, third].map((key) => ({ table: "js", key, value: large("old") })))
assert.deepEqual([...(await table.getMany([third, "none", second, first])).keys()], [first, second, third])
assert.deepEqual(await all(table.scan("k")), [`${first}=old`, `${second}=old`, `${third}=old`])

// Concurrent gets share a request, whose reply has room for one of these rows. Each caller gets its own object.
const got = await Promise.all([third, "none", first, second, first].map((key) => table.get(key)))
assert.deepEqual(got.map((row) => row?.key), [third, undefined, first, second, first])
got[2].value.fill(0)
assert.equal(pair(got[4]), `${first}=old`)

// Changes during the scan: the watch has the first from the log, and the second from its page.
const rows = table.watch("k")
assert.equal(pair((await rows.next()).value), `${first}=old`)
await client.publishBatch([
  { table: "js", key: first, value: "new" },
  { table: "js", key: second, value: large("new") },
  { table: "js", key: "other", value: "new" },
])
assert.deepEqual(await all(rows.current()), [`${second}=new`, `${third}=old`, `${first}=new`])

await client.publish("js.jobs", "1")
const jobs = client.work("js", "js.jobs")
await jobs.transaction((await jobs.next()).value, (result) => {
  result.put("js", "k2", "job")
  result.delete("js", third)
})
assert.deepEqual([pair((await rows.next()).value), (await rows.next()).value.deleted], ["k2=job", true])
const waiting = rows.next()
rows.close()
assert.equal((await waiting).done, true)

// The stores load one key, and not those that begin with it.
const exactKey = { [Symbol.for("exactKey")]: true }
for (const [key, expected] of Object.entries({ k: ["k=new"], oth: [] })) {
  const watch = table.watch(key, exactKey)
  assert.deepEqual(await all(watch.current()), expected)
  watch.close()
}

// Once a node has stored a row that fills a page, it names a next page, also to a get. The row still comes only once.
while ((await table.page(second)).after === null) await setTimeout(50)
const fullPage = table.watch(second, exactKey)
assert.deepEqual([pair((await fullPage.next()).value), fullPage.isCurrent], [`${second}=new`, true])
fullPage.close()

assert.equal((await client.tables()).find((stat) => stat.table === "js").rows, 4)
client.close()
console.log("done")
