// Uses client.push against real nodes. It prints a line when the test may kill a node, and its results at the end.
import assert from "node:assert/strict"

const { LanyingError, connect, notification } = await import(process.argv[2])
const [server, webs, token] = process.argv.slice(3)
const shop = await connect(server)
let tokens = 0
let streamPort
const ownFetch = fetch
globalThis.fetch = (url, options) => {
  if (url.endsWith("/inbox")) streamPort = new URL(url).port
  return ownFetch(url, options)
}
const app = await connect(webs, { token: () => (tokens++ ? token : "an.expired.token") })
const codeOf = (promise) => promise.then(assert.fail, (error) => error instanceof LanyingError && error.code)

assert.equal(await codeOf(app.push.prefer({ quiet: ["23:00", "07:00"] })), "bad_request")
await app.push.prefer({ off: ["offers"], quiet: ["23:00", "07:00"], zone: "UTC", personalise: false })
while ((await app.push.preferences()).personalise);
assert.deepEqual((await app.push.preferences()).quiet, ["23:00", "07:00"])
assert.deepEqual(await app.push.devices(), [])
assert.equal(await codeOf(app.push.prefer({ zone: "Mars/Olympus" })), "bad_request")
assert.equal(await codeOf(app.push.enable()), "unsupported")
assert.equal(await codeOf(shop.notify("carla", "")), "bad_request")
assert.equal(await codeOf(shop.push.preferences()), "bad_request") // it has no web address
assert.equal(await codeOf((await connect(webs, { token: "a.b.c" })).push.inbox().next()), "bad_token")

async function listWhenRead(count) {
  for (;;) {
    const entries = await app.push.notifications()
    if (entries.filter((entry) => entry.read).length === count) return entries
  }
}

const mistakes = [await shop.notify("carla", "wrong"), await shop.notify("carla", "also wrong")]
while ((await app.push.countUnread()) < 2);
await shop.withdraw("carla", mistakes[0])
await shop.batch((batch) => batch.withdraw("carla", mistakes[1]))
while ((await app.push.notifications()).length);
assert.equal(await codeOf(shop.withdraw("carla", "7")), "bad_request")
assert.equal(await codeOf(shop.withdraw("", mistakes[0])), "bad_request")
await assert.rejects(shop.notify("carla", { silent: true, collapse: "7b" }), /use withdraw/)

const first = await shop.notify("carla", "unread", { url: "/orders/42", data: { order: 42 } })
const titles = []
for await (const entry of app.push.inbox()) {
  titles.push(entry.title)
  if (entry.id === first) {
    assert.deepEqual([entry.url, entry.data, entry.time instanceof Date], ["/orders/42", { order: 42 }, true])
    assert.equal((await app.push.why(first)).user, "carla")
    console.log("streaming", streamPort)
    await new Promise((resolve) => process.stdin.once("data", resolve))
    await shop.publishBatch([["orders.shipped", "42"], notification("carla", "after the kill")])
  } else {
    await entry.confirm()
    const [newest, oldest] = await listWhenRead(1)
    assert.deepEqual([newest.id, newest.read, oldest.id, oldest.read], [entry.id, true, first, false])
    assert.deepEqual(newest.time, entry.time)
    await oldest.open()
    await listWhenRead(2)
    app.close() // this ends the loop
  }
}
shop.close()
console.log(JSON.stringify(titles))
process.stdin.destroy()
