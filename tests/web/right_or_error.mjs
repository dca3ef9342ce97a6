// A call does what it says, or throws. The name of the case comes first. It prints "done" if all assertions hold.
import assert from "node:assert/strict"
import { generateKeyPairSync, sign } from "node:crypto"
import { Socket } from "node:net"

const [module, name, server] = process.argv.slice(2)
const { connect, notification, parts, DELETE } = await import(module)
const [, FrameReader] = parts
const client = await connect(server, { timeout: 60 })
const table = client.table(name)
const warnings = []
console.warn = (...parts) => warnings.push(parts)

/** Holds back the next request for the newest seq. Resolves to a function that sends it. */
function holdNewest() {
  const NEWEST = 21
  const { write } = Socket.prototype
  return new Promise((resolve) => {
    Socket.prototype.write = function (data, ...more) {
      if (!(data instanceof Uint8Array) || [...new FrameReader().read(data)][0].kind !== NEWEST)
        return write.call(this, data, ...more)
      Socket.prototype.write = write
      resolve(() => write.call(this, data, ...more))
      return true
    }
  })
}

const cases = {
  async options() {
    await client.publish(`${name}.jobs`, "order")
    const jobs = client.work(name, `${name}.jobs`)
    const { value: job } = await jobs.next()
    const { audiences, broadcasts, categories, push, rooms, templates, webhooks } = client
    const inBatch = (method, ...given) => (options) => client.batch((batch) => batch[method](...given, options))
    const of = (owner, method, ...given) => Object.assign((options) => owner[method](...given, options), { method })
    const calls = [
      (options) => connect(server, options),
      (options) => client.publishBatch([[name, "x", options]]),
      (options) => notification("anna", { template: "t" }, options),
      of(client, "publish", name, "x"),
      of(client, "publishMany", name, ["x"]),
      of(client, "publishBatch", [[name, "x"]]),
      of(client, "publishOnce", name, [[name, "x"]]),
      of(client, "publishLater", name, "x"),
      of(client, "cancelDelayed", "0"),
      of(client, "delayed", name),
      of(client, "batch", (batch) => batch.add(name, "x")),
      of(client, "transact", name, "k", (_, batch) => batch.add(name, "x")),
      of(client, "notify", "anna", "Hi"),
      of(client, "notify", "anna", { template: "t" }),
      of(client, "request", name, "x"),
      of(client, "reply", { headers: { "response-topic": "_reply.a" } }, "x"),
      of(client, "countMany", { [name]: 0 }),
      of(client, "work", name, name),
      of(client, "seekGroup", name, "first"),
      of(client, "ask", "log_info", {}),
      ...["subscribe", "presence", "history", "count", "setGroup", "table"].map((method) => of(client, method, name)),
      ...["delete", "get", "page", "watch"].map((method) => of(table, method, "k")),
      (options) => table.scan("k", options).next(),
      of(table, "put", "k", "x"),
      of(table, "update", "k", () => "x"),
      of(table, "increment", "k", 1),
      of(table, "getMany", ["k"]),
      of(table, "drop"),
      inBatch("add", name, "x"),
      inBatch("put", name, "k", "x"),
      inBatch("delete", name, "k"),
      inBatch("increment", name, "k", 1),
      inBatch("notify", "anna", "Hi"),
      inBatch("addToRoom", name, "anna"),
      inBatch("removeFromRoom", name, "anna"),
      ...["add", "remove", "replace"].map((method) => of(rooms, method, name, ["anna"])),
      of(rooms, "members", name),
      of(rooms, "of", "anna"),
      of(rooms, "watch"),
      of(jobs, "run", () => {}),
      of(jobs, "nextBatch", 1),
      of(jobs, "transaction", job, () => {}),
      of(job, "fail", "why"),
      of(job, "reject", "why"),
      ...["enable", "disable", "notifications", "inbox"].map((method) => of(push, method)),
      of(push, "register", "fcm", "token"),
      of(push, "report", "id", "opened"),
      of(push, "unregister", "id"),
      of(push, "importDevices", []),
      of(audiences, "add", name, ["anna"]),
      of(broadcasts, "send", name, "Hi"),
      of(broadcasts, "sendAll", "Hi"),
      of(categories, "set", name),
      of(templates, "set", name, {}),
      of(templates, "preview", name),
      of(webhooks, "add", name, "https://shop.example", name),
      ...["set", "attempts", "rotate"].map((method) => of(webhooks, method, name)),
    ]
    for (const call of calls) {
      const which = call.method ?? `${call}`
      await assert.rejects(async () => call({ dealy: 5 }), { code: "bad_request", message: /unknown option dealy/ }, which)
      for (const bare of [5, "key", ["key"]])
        await assert.rejects(async () => call(bare), { code: "bad_request", message: /options/ }, which)
    }
    assert.throws(() => job.release({ delay: 5 }), /unknown option delay/)
    assert.deepEqual([job.ended, await client.count(name), await table.get("k"), warnings], [false, 0, null, []])
  },

  async lists() {
    for (const wrong of ["tea", "", { table: name, key: "k", value: "x" }])
      for (const call of [
        () => client.publishMany(name, wrong),
        () => client.publishBatch(wrong),
        () => client.publishOnce(name, wrong),
        () => client.publishOnce(name, [[name, "x"]], { identifiedBy: wrong }),
        () => client.audiences.remove(name, wrong),
        () => table.getMany(wrong),
      ])
        await assert.rejects(call, { code: "bad_request", message: /must be a list/ }, `${call}`)
    await assert.rejects(client.audiences.add(name, "anna"), /must be a list/)
    await assert.rejects(client.publishBatch([name, "x"]), /a message of a batch is/)
    await assert.rejects(client.publish(name, "x", { headers: new Map([["a", "b"]]) }), /plain object/)
    assert.equal((await client.publishMany(name, new Set(["a", "b"]))).length, 2)
  },

  async times() {
    for (const at of ["2099-01-05T20:00", "2099-01-05 20:00:00.5", "2099-01-05"]) {
      await assert.rejects(client.broadcasts.send(name, "Hi", { at }), /has no zone/)
      await assert.rejects(client.publishLater(name, "x", { at }), /a Date/)
    }
    await assert.rejects(client.publishLater(name, "x", { at: new Date("soon") }), { code: "bad_request" })
  },

  async json() {
    const bytes = Uint8Array.of(7)
    const lost = [new Set([1]), new Map(), bytes, bytes.buffer, NaN, -Infinity, () => {}, Symbol(), new Error(), /a/]
    for (const value of [...lost, new Date("soon"), Promise.resolve(), [undefined], Array(1), { toJSON: () => NaN }]) {
      const nested = { lines: [{ price: value }] }
      const refused = { name: "TypeError", message: /"price" in \[0] in "lines"/ }
      await assert.rejects(client.publish(name, nested), refused)
      await assert.rejects(table.put("k", nested), refused)
      await assert.rejects(client.notify("anna", "Hi", { data: nested }), refused)
    }
    await assert.rejects(client.publish(name, { id: 1n }), TypeError)
    await assert.rejects(client.categories.set(name, { cap: NaN }), /NaN in "cap"/) // null would clear the cap
    await assert.rejects(client.broadcasts.send(name, "Hi", { at: new Date("soon") }), /invalid Date in "at"/)
    class Order {
      id = 7
      total() {}
    }
    await client.publish(name, { note: undefined, none: null, at: new Date(0), order: new Order(), bare: Object.create(null) })
    const stored = (await client.history(name)).messages.map((message) => message.text)
    assert.deepEqual(stored, ['{"none":null,"at":"1970-01-01T00:00:00.000Z","order":{"id":7},"bare":{}}'])
  },

  async update() {
    const headersAfter = async (value, options) => {
      await table.update("k", () => value, options)
      return (await table.get("k")).headers
    }
    await table.put("k", "1", { headers: { source: "ecb" } })
    assert.deepEqual(await headersAfter({ rate: 2 }), { source: "ecb", "content-type": "application/json" })
    assert.deepEqual(await headersAfter(Uint8Array.of(51)), { source: "ecb", "content-type": "application/json" })
    const csv = { "content-type": "text/csv" }
    assert.deepEqual(await headersAfter("4,4", { headers: csv }), csv)
    assert.deepEqual(await headersAfter("5,5"), csv)
    assert.deepEqual(await headersAfter(Uint8Array.of(6), { headers: {} }), {})
    for (const nothing of [undefined, null]) await assert.rejects(headersAfter(nothing), /return the new value, or DELETE/)
    assert.deepEqual((await table.get("k")).value, Uint8Array.of(6))
    await table.update("k", async () => DELETE)
    assert.equal(await table.get("k"), null)
  },

  async roles() {
    const { rooms } = client
    const roles = async () => Object.fromEntries(await rooms.members(name))
    await rooms.add(name, ["anna", "ben"], { role: "teacher" })
    await rooms.add(name, ["anna", "cem"])
    await rooms.add(name, "ben", { role: "" })
    assert.deepEqual(await roles(), { anna: "teacher", ben: "", cem: "" })
    const racers = Array.from({ length: 20 }, (_, number) => `user${number}`)
    await Promise.all(racers.flatMap((user) => [rooms.add("race", user), rooms.add("race", user, { role: "teacher" })]))
    assert.deepEqual(new Set((await rooms.members("race")).values()), new Set(["teacher"]))
    const addInBatch = (...given) => client.batch((batch) => batch.addToRoom(name, ...given))
    await assert.rejects(addInBatch(["dora", "anna"]), { code: "conflict" })
    await addInBatch("eva")
    assert.deepEqual(await roles(), { anna: "teacher", ben: "", cem: "", eva: "" })
    await addInBatch("anna", { role: "" })
    assert.equal((await roles()).anna, "")
  },

  async count() {
    const [first, second] = await client.publishMany(name, Array(100_001).fill(new Uint8Array()))
    await assert.rejects(client.count(name), { code: "bad_request", message: /too many for an exact count/ })
    await assert.rejects(client.countMany({ other: 0, [name]: first.seq }), /count has 100000 messages or more/)
    assert.equal(await client.count(name, { after: second.seq }), 99_999)
    for (const limit of [100, 100_000]) assert.equal(await client.count(name, { limit }), limit)
  },

  async guards() {
    await client.publishMany(name, ["1", "2", "3", "4"])
    const jobs = client.work(name, name, { backoff: 3600 })
    const fail = () => assert.fail("no stock")
    const reached = []
    const handlers = [
      (job) => jobs.transaction(job, fail),
      (job) => jobs.transaction(job, (result) => result.publish("no..topic", "x")),
      (job) => job.run(fail),
    ]
    await jobs.run(async (job) => {
      if (handlers.length === 1) jobs.stop()
      await handlers.shift()(job)
      reached.push(job.text)
    })
    await jobs.leave()
    assert.deepEqual([reached, warnings.length], [[], 3])
    const bare = client.work(name, name)
    const { value: job } = await bare.next()
    assert.deepEqual([await bare.transaction(job, fail), job.text, job.ended, warnings.length], [null, "4", true, 4])
  },

  async close() {
    const queued = client.publish(name, "x")
    client.close()
    await assert.rejects(queued, { code: "not_sent" })
  },

  /** Each write is stored before the leader is asked for its newest seq. */
  async starts() {
    await client.ask("log_create", { name, filters: [`${name}.other`] })
    await client.publish(`${name}.jobs`, "order")
    const jobs = client.work(name, `${name}.jobs`)
    const { value: job } = await jobs.next()
    const storage = { getItem: async () => null, setItem() {} }
    for (const [end, write, options] of [
      ["main", (own, topic) => own.publish(topic, "first")],
      ["other", (own, topic) => own.publish(topic, "first")],
      ["saved", (own, topic) => own.publish(topic, "first"), { remember: "feed", storage }],
      ["once", async (own, topic) => {
        await own.publishOnce(topic, [[topic, "old"]])
        await own.publishOnce("new", [[topic, "first"]])
      }],
      ["later", async (own, topic) => {
        await own.publishLater(topic, "first", { delay: 0 })
        while ((await own.count(topic)) < 2);
      }],
      ["result", (_, topic) => jobs.transaction(job, (result) => result.publish(topic, "first"))],
    ]) {
      const topic = `${name}.${end}`
      await client.publishOnce(topic, [[topic, "old"]])
      const own = end === "result" ? client : await connect(server, { timeout: 60 })
      const held = holdNewest()
      const messages = own.subscribe(topic, { start: "new", ...options })
      const writing = write(own, topic)
      const release = await held
      await writing
      release()
      await messages.ready()
      await client.publish(topic, "second")
      assert.equal((await messages.next()).value.text, "first", end)
      assert.equal((await messages.next()).value.text, "second", end)
      messages.close()
      if (own !== client) own.close()
    }
    await client.ask("log_remove", { name })
  },

  async places() {
    const stored = new Map()
    const storage = { getItem: (key) => stored.get(key), setItem: (key, value) => stored.set(key, value) }
    const [news, sales] = [`${name}.news`, `${name}.sales`]
    const read = async (reader, filters, remember = "feed") => {
      const texts = []
      for await (const { text } of reader.subscribe(filters, { remember, storage, until: "last" })) texts.push(text)
      return texts
    }
    const { privateKey, publicKey } = generateKeyPairSync("ed25519")
    const pem = publicKey.export({ type: "spki", format: "pem" })
    await client.ask("key_set", { key: name, public: pem, audience: name, subscribe: [`${name}.>`] })
    const tokenOf = (sub) => {
      const iat = Math.floor(Date.now() / 1000)
      const parts = [{ alg: "EdDSA" }, { iss: name, aud: name, sub, iat, exp: iat + 600 }]
      const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".")
      return `${signed}.${sign(null, Buffer.from(signed), privateKey).toString("base64url")}`
    }
    const { seq } = await client.publish(sales, "sale")
    await client.publish(news, "news")

    const web = `ws://${server.replace(/\d+$/, (port) => Number(port) + 200)}`
    let user = "anna"
    const tablet = await connect(web, { token: () => tokenOf(user.trim()), timeout: 60 })
    assert.deepEqual(await read(tablet, news), ["news"])
    assert.deepEqual(await read(tablet, news), [])
    assert.deepEqual(await read(tablet, [sales, news]), ["sale", "news"])
    assert.deepEqual(await read(tablet, [news, sales]), [])
    user = "贝恩"
    assert.deepEqual(await read(tablet, news), ["news"])
    const other = tablet.subscribe(sales)
    await other.ready()
    user = undefined // the token function fails, so the last token counts
    const resumed = tablet.subscribe(news, { remember: "feed", storage })
    await resumed.ready()
    assert.equal(resumed.nextSeq, seq + 2)
    user = "贝恩"
    const phone = await connect(web, { token: tokenOf("anna"), timeout: 60 })
    assert.deepEqual(await read(phone, news), [])

    stored.set("lanyinglog:old", String(seq + 1)) // as 0.11.1 has saved it
    assert.deepEqual(await read(tablet, [news, sales], "old"), ["news"])
    assert.deepEqual(await read(phone, [news, sales], "old"), ["sale", "news"])
    tablet.close()
    phone.close()
    await client.ask("key_remove", { key: name })
  },

  async storage() {
    const storage = { getItem: async () => null, setItem: () => Promise.reject(new Error("no room")) }
    await assert.rejects(client.subscribe(name, { start: "new", remember: "feed", storage }).next(), /no room/)
  },
}
await cases[name]()
client.close()
console.log("done")
