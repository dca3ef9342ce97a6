// Manages a webhook and commits a batch of jobs, for tests/cli/test_webhooks.py. Prints the webhook's first secret.
import assert from "node:assert/strict"
import { connect } from "../../lanyinglog/web/lanyinglog.js"

const [server, web, url] = process.argv.slice(2)
const client = await connect(server, { timeout: 60 })
const admin = await connect(web, { timeout: 60 })
const { webhooks } = admin

const secret = await webhooks.add("js", url, ["js.>"], { backoff: [1], hold: false, requestTimeout: 30, headers: { "x-key": "k" } })
assert.equal((await webhooks.test("js")).ok, true)
await webhooks.pause("js")
assert.equal((await webhooks.info("js")).why, "paused")
await webhooks.setUrl("js", url + "/other")
await webhooks.resume("js")
await webhooks.set("js", { concurrency: 2, rate: 9 })
const tuned = await webhooks.info("js")
assert.deepEqual([tuned.concurrency, tuned.rate, tuned.request_timeout_s, tuned.headers], [2, 9, 30, 1])
await assert.rejects(webhooks.set("js", { headers: { "x-key": "k\r\nhost: other" } }), { code: "bad_request" })
assert.equal(await webhooks.retry("js"), 0)
const { seq } = await client.publish("js.a", "1")
while (!(await webhooks.attempts("js")).length) await new Promise((resolve) => setTimeout(resolve, 100))
assert.equal((await webhooks.attempts("js", { seq, log: "main" }))[0].outcome, "sent")
assert.deepEqual(await webhooks.attempts("js", { seq: seq + 1 }), [])
assert.notEqual(await webhooks.rotate("js", { overlap: 0 }), secret)
assert.deepEqual((await webhooks.list()).find((webhook) => webhook.name === "js").filters, ["js.>"])
await webhooks.remove("js")
await assert.rejects(webhooks.info("js"), { code: "unknown_webhook" })

await client.publishMany("batch", Array(100).fill("x"))
const jobs = client.work("batch", "batch")
const take = async (count) => {
  const batch = []
  while (batch.length < count) batch.push(...(await jobs.nextBatch(count - batch.length)))
  return batch
}
const first = await take(100)
const spoilt = await jobs.transaction(first, (result) => {
  result.publish("results", "never")
  first[7].reject()
})
assert.equal(spoilt, null)
assert.equal((await jobs.transaction(await take(99), (result) => result.publish("results", "once"))).length, 1)
await jobs.leave()
const { acked, letters } = await client.ask("group_info", { group: "batch" })
assert.deepEqual([acked, letters], [99, 1])

client.close()
admin.close()
console.log(secret)
