// Conditional writes. The name of the case comes first. It prints "done" if all assertions hold.
import assert from "node:assert/strict"
import { once } from "node:events"
import { Socket } from "node:net"

const [module, name, server] = process.argv.slice(2)
const { connect, parts, Conflict, DELETE, UnverifiableCondition } = await import(module)
const [, FrameReader] = parts
const [PUBLISH, TRANSACT] = [2, 12]
const client = await connect(server, { timeout: 60, onRewind() {} })
console.warn = () => {}

const sockets = new Set()
/** Every batch that was sent: its producer id, and its flags. */
const sent = []
/** The `min_seq` of the last read. */
let minSeq
let losesReply = false
const write = Socket.prototype.write
Socket.prototype.write = function (data, ...more) {
  if (data instanceof Uint8Array) {
    sockets.add(this)
    const [{ kind, request, header, body }] = new FrameReader().read(data)
    minSeq = header.min_seq ?? minSeq
    if (kind === PUBLISH || kind === TRANSACT) {
      sent.push({ flags: body[1], producer: body.subarray(4, 20).join() })
      if (losesReply) cutAtReply(this, request)
      losesReply = false
    }
  }
  return write.call(this, data, ...more)
}

/** The client hears nothing more on `socket`, which breaks when the node has answered `request`. */
function cutAtReply(socket, request) {
  const reader = new FrameReader()
  socket.removeAllListeners("data").on("data", (data) => {
    for (const frame of reader.read(new Uint8Array(data))) if (frame.request === request) socket.destroy()
  })
}

/** Runs `call`, whose first reply is lost. */
async function withLostReply(call) {
  const before = sent.length
  losesReply = true
  try {
    return await call()
  } finally {
    assert.ok(sent.length >= before + 2, "it was sent again")
  }
}

/** The texts of a topic, and the seq at which the read ended. */
async function read(topic) {
  const [messages, texts] = [client.subscribe(topic, { until: "last" }), []]
  for await (const { text } of messages) texts.push(text)
  return [texts, messages.lastSeq]
}

async function firstJob(topic) {
  await client.publish(topic, "order")
  const jobs = client.work(topic, topic)
  return [jobs, (await jobs.next()).value]
}

const table = client.table(name)
const rowIs = (seq, key = "tea") => ({ table: name, key, seq })

const cases = {
  async given() {
    const { seq } = await client.publish(name, "order")
    for (const open of [(reader) => reader.work(name, name), (reader) => reader.subscribe(name, { start: seq })]) {
      const reader = await connect(server, { timeout: 60 })
      await open(reader).next()
      await reader.table(name).get("tea")
      assert.equal(minSeq, seq)
      reader.close()
    }
  },

  async sums() {
    const sums = await withLostReply(() => Promise.all([1, 2, 3].map((by) => table.increment("tea", by))))
    assert.deepEqual(sums, [1, 3, 6])
    await assert.rejects(table.increment("tea", -7, { min: 0 }), Conflict)
    for (const floor of [0, { minimum: 0 }])
      await assert.rejects(table.increment("tea", -7, floor), { code: "bad_request" })
    assert.equal(await table.increment("tea", 2n ** 60n), 2n ** 60n + 6n)
    await assert.rejects(table.increment("tea"), { code: "sum_unknown", outcome: "unknown" })
  },

  async joint() {
    const numbers = Array.from({ length: 64 }, (_, number) => number + 1)
    assert.deepEqual(await withLostReply(() => Promise.all(numbers.map(() => table.increment("tea")))), numbers)
    assert.equal(sent.length, 2)
    const order = (number) =>
      client.batch((batch) => {
        batch.add(number === 60 ? "no..topic" : name, `${number}`)
        batch.requireRow(name, `${number}`, 0)
        batch.increment(name, "tea", number === 20 ? -100 : -1, { min: 0 })
      })
    for (const [some, refused, code] of [[numbers.slice(0, 40), 19, "conflict"], [numbers.slice(40), 19, "bad_batch"]]) {
      const calls = some.map((number) => order(number).catch((error) => error))
      await new Promise(setImmediate)
      await client.publish(name, "later")
      const results = await Promise.all(calls)
      assert.equal(results.splice(refused, 1)[0].code, code)
      assert.ok(results.every(Array.isArray))
    }
    const expected = [...numbers.slice(0, 40), "later", ...numbers.slice(40), "later"]
    assert.deepEqual((await read(name))[0], expected.filter((number) => number !== 20 && number !== 60).map(String))
  },

  async reduced() {
    const order = (_, number) =>
      client.batch((batch) => {
        batch.add([0, 1, 30].includes(number) ? "no..topic" : name, `${number}`)
        batch.increment(name, "tea", 1)
      })
    const results = await withLostReply(() => Promise.allSettled(Array.from({ length: 40 }, order)))
    const failed = results.flatMap(({ reason }, number) => (reason ? [`${number} ${reason.code}`] : []))
    assert.deepEqual(failed, ["0 bad_batch", "1 bad_batch", "30 bad_batch"])
    const stored = results.flatMap(({ value }, number) => (value ? [`${number}`] : []))
    assert.deepEqual((await read(name))[0], stored)
  },

  async dependent() {
    const claim = (_, number) => table.put(`茶${number % 20}`, "x", { ifSeq: 0 })
    const results = await Promise.allSettled(Array.from({ length: 21 }, claim))
    assert.equal(results.pop().reason.seq, results[0].value.seq)
    assert.equal(sent.length, 2)
  },

  async jointly() {
    await client.publishBatch(Array.from({ length: 60 }, () => [name, "order"]))
    const jobs = client.work(name, name)
    const held = []
    while (held.length < 60) held.push(...(await jobs.nextBatch()))
    const finish = (job) =>
      jobs.transaction(job, (result) => {
        result.put(name, `${job.seq}`, "done")
        result.increment(name, "tea", job === held[10] ? -100 : 1, { min: 0 })
      })
    const results = await Promise.all(held.slice(0, 30).map((job) => finish(job).catch((error) => error)))
    assert.ok(sent.length < 10)
    for (const [index, result] of results.entries()) {
      if (index === 10) assert.deepEqual([result.code, result.position, held[10].ended], ["conflict", 0, false])
      else assert.equal((await table.get(`${held[index].seq}`)).seq, result[0].seq)
    }
    losesReply = true
    await Promise.all(held.slice(30).map(finish))
    assert.equal((await table.get("tea", { linearizable: true })).text, "59")
  },

  async refills() {
    let sales = 0
    let isOpen = true
    const sell = async () => {
      for (; isOpen; sales++) await client.batch((batch) => batch.increment(name, "tea", -1))
    }
    await table.put("tea", "0")
    const sellers = [sell(), sell(), sell()]
    await table.update("tea", (row) => `${Number(row.text) + 500}`)
    await client.transact(name, "tea", (row, batch) => batch.put(name, "tea", `${Number(row.text) + 500}`))
    isOpen = false
    await Promise.all(sellers)
    assert.equal((await table.get("tea")).text, `${1000 - sales}`)
  },

  async increments() {
    const add = (...more) => client.batch((batch) => batch.increment(name, "tea", ...more))
    await add(20)
    const buy = () => add(-1, { min: 0 }).catch((error) => error)
    const results = await withLostReply(() => Promise.all(Array.from({ length: 30 }, buy)))
    assert.equal(results.filter((result) => result instanceof Conflict).length, 10)
    const [jobs, job] = await firstJob(name)
    await jobs.transaction(job, (result) => result.increment(name, "tea", 2n ** 63n - 1n))
    await assert.rejects(add(), UnverifiableCondition)
    for (const wrong of [[0.5], ["1"], [-1, 0], [-1, { minimum: 0 }], [-(2n ** 64n)]])
      await assert.rejects(add(...wrong), { code: "bad_request" })
    assert.equal((await table.get("tea", { linearizable: true })).text, "9223372036854775807")
  },

  async neighbours() {
    const first = await table.put("tea", "17", { ifSeq: 0 })
    const numbers = Array.from({ length: 60 }, (_, number) => `${number}`)
    const call = (number) => (number % 2 ? table.put("tea", number, { ifSeq: first.seq }) : client.publish(name, number))
    const results = await withLostReply(() => Promise.all(numbers.map((number) => call(number).catch((error) => error))))
    const refused = results.filter((result) => result instanceof Conflict)
    assert.equal(refused.length, 29)
    for (const { code, outcome, condition, position, seq } of refused)
      assert.deepEqual([code, outcome, condition, position, seq], ["conflict", "definite", rowIs(first.seq), 0, results[1].seq])
    assert.equal((await table.get("tea")).text, "1")
    assert.deepEqual((await read(name))[0], numbers.filter((number) => number % 2 === 0))
    assert.equal(new Set(sent.map((batch) => batch.producer)).size, 1)
  },

  async retries() {
    const { seq } = await withLostReply(() => table.put("tea", "1", { ifSeq: 0 }))
    await assert.rejects(withLostReply(() => table.delete("tea", { ifSeq: 0 })), { outcome: "definite", seq })
    const sell = (seq) => client.publishOnce("sale", [[name, "sold"]], { conditions: [rowIs(seq)] })
    await assert.rejects(withLostReply(() => sell(0)), { outcome: "definite", seq })
    await table.delete("tea", { ifSeq: seq })
    await assert.rejects(sell(0), Conflict) // although it holds by now
    const row = await table.put("tea", "2")
    const [stored] = await withLostReply(() => sell(row.seq))
    assert.deepEqual(await sell(0), [{ ...stored, duplicate: true }])
    assert.deepEqual((await read(name))[0], ["sold"])
  },

  async identity() {
    const send = (label, headers, options) => client.publishOnce(label, [[name, "x", { headers }]], options)
    const isDuplicate = async (...call) => (await send(...call))[0].duplicate
    assert.equal(await isDuplicate("a", { p: "1", q: "2" }), false)
    assert.equal(await isDuplicate("a", { q: "2", p: "1" }), true)
    assert.equal(await isDuplicate("b", { q: "2", p: "1" }), false)
    await assert.rejects(send("a", { p: "other" }), { code: "key_reused" })
    const identifiedBy = [[name, "x"]]
    assert.equal(await isDuplicate("c", { trace: "1" }, { identifiedBy }), false)
    assert.equal(await isDuplicate("c", { trace: "2" }, { identifiedBy }), true)
    const order = (value) => client.publishOnce("d", [[name, value]])
    await order({ to: { zip: 1, city: "Bonn" }, items: [1, 2] })
    assert.equal((await order({ items: [1, 2], to: { city: "Bonn", zip: 1 } }))[0].duplicate, true)
    await assert.rejects(order({ items: [2, 1], to: { city: "Bonn", zip: 1 } }), { code: "key_reused" })
  },

  async topics() {
    await client.publish(`${name}.a`, "1", { ifLastSeq: (await read(`${name}.a`))[1] })
    const other = await table.put("tea", "1")
    const [, lastSeq] = await read(`${name}.a`)
    assert.equal(lastSeq, other.seq)
    const { seq } = await client.publish(`${name}.a`, "2", { ifLastSeq: lastSeq })
    const late = client.batch((batch) => {
      batch.requireRow(name, "tea", other.seq)
      batch.requireLastSeq(`${name}.>`, lastSeq)
      batch.put(name, "tea", "2")
    })
    await assert.rejects(late, { condition: { filter: `${name}.>`, seq: lastSeq }, position: 1, seq })
    await assert.rejects(client.publish(name, "early", { ifLastSeq: 2 ** 40 }), UnverifiableCondition)
    assert.equal((await table.get("tea", { linearizable: true })).text, "1")
  },

  async transactions() {
    const row = await table.put("tea", "1")
    const [jobs, job] = await firstJob(name)
    const sell = (seq) =>
      jobs.transaction(job, (result) => {
        result.requireRow(name, "tea", seq)
        result.requireLastSeq(name, job.seq)
        result.put(name, "tea", `after ${seq}`)
      })
    await assert.rejects(sell(0), Conflict)
    await assert.rejects(withLostReply(() => sell(row.seq + 1)), { condition: rowIs(row.seq + 1), seq: row.seq })
    assert.deepEqual([job.ended, job.guarded], [false, false])
    assert.equal((await sell(row.seq)).length, 1)
    assert.equal((await table.get("tea")).text, `after ${row.seq}`)

    // The conflict of another call is an error of the handler like any other.
    await client.publish(name, "next")
    const { value: next } = await jobs.next()
    assert.equal(await jobs.transaction(next, () => table.put("tea", "x", { ifSeq: 0 })), null)
    assert.ok(next.ended)
  },

  async updates() {
    await table.put("tea", "20")
    let attempts = 0
    const buy = (row, batch) => {
      attempts++
      if (!row.json()) return false
      batch.put(name, "tea", `${row.json() - 1}`)
      batch.add(name, "order")
      return true
    }
    const sales = await Promise.all(Array.from({ length: 25 }, () => client.transact(name, "tea", buy)))
    assert.deepEqual([sales.filter(Boolean).length, await client.count(name), attempts], [20, 20, 25])
    const impossible = (_, batch) => (attempts++, batch.add(name, "never"), batch.requireRow(name, "absent", 1))
    await assert.rejects(client.transact(name, "tea", impossible), Conflict)
    assert.equal(attempts, 27)
    await table.update("tea", async (row) => (row.json() || (await table.update("tea", () => "1")), DELETE))

    const plusOne = async (row) => `${1 + Number(row?.text ?? 0)}`
    await Promise.all(Array.from({ length: 20 }, () => table.update("count", plusOne)))
    await assert.rejects(table.update("count", () => {}), TypeError)
    const loseLate = async (row) => {
      await table.put("count", row.text)
      const { performance } = globalThis
      globalThis.performance = { now: () => performance.now() + 61_000 }
      return "lost"
    }
    await assert.rejects(table.update("count", loseLate), Conflict)
    assert.equal((await table.get("count")).text, "20")
    await table.update("count", () => DELETE)

    // Each update takes 25 s by the clock, so the queue outlasts the client's timeout. Each loses its first attempt.
    const slowly = (isFirst = true) => async () => {
      if (isFirst) {
        await table.put("queue", "other")
        const { performance } = globalThis
        globalThis.performance = { now: () => performance.now() + 25_000 }
      }
      isFirst = false
      return "mine"
    }
    await Promise.all(Array.from({ length: 4 }, () => table.update("queue", slowly())))
    await table.delete("queue")
    await client.batch((batch) => {
      for (let number = 0; number < 2100; number++) batch.put(name, `k${number}`, "1")
    })
    assert.deepEqual([await table.drop(), await table.drop()], [2100, 0])
    const { rows } = await client.ask("audit")
    assert.equal(rows.filter((row) => row.operation === "table_drop" && row.arguments.table === name).length, 1)
  },

  async mistakes() {
    const guarded = (...conditions) => client.publishBatch([[name, "1"]], { conditions })
    const wrong = [
      ...[undefined, null, "17", 1.5, -1, 1n].map((ifSeq) => () => table.put("tea", "1", { ifSeq })),
      () => table.put("tea", "1", { if_seq: 0 }),
      () => table.delete("tea", { ifLastSeq: 0 }),
      () => client.publish(name, "1", { conditions: [rowIs(0)] }),
      () => client.publishMany(name, ["1"], { ifLastSeq: 0 }),
      () => client.publishLater(name, "1", { delay: 1, ifLastSeq: 0 }),
      () => client.request(name, "1", { ifLastSeq: 0 }),
      () => client.publishBatch([[name, "1", { ifLastSeq: 0 }]]),
      () => client.publishBatch([{ table: name, key: "tea", value: "1", ifSeq: 0 }]),
      () => client.publishBatch([[name, "1"]], { conditions: rowIs(0) }),
      () => client.publishBatch([[name, "1"]], [rowIs(0)]),
      () => client.publishBatch([{ topic: name, payload: "1" }]),
      () => client.batch((batch) => batch.delete(name, "tea", { ifSeq: 0 })),
      () => client.batch((batch) => batch.requireRow(name, "tea", 0)),
      () => client.publishOnce("", [[name, "1"]]),
      () => guarded({ table: name, seq: 0 }),
      () => guarded({ ...rowIs(0), filter: name }),
      () => guarded(null),
      () => guarded(...Array.from({ length: 257 }, (_, key) => rowIs(0, `${key}`))),
    ]
    for (const call of wrong) await assert.rejects(call, { code: "bad_request" }, `${call}`)
    let ended
    await client.batch((batch) => (ended = batch))
    assert.throws(() => ended.requireRow(name, "tea", 0), /has ended/)
    assert.deepEqual(sent, [])
    await assert.rejects(guarded({ filter: "a..b", seq: 0 }), { code: "bad_topic", outcome: "definite" })
    await guarded(...Array.from({ length: 256 }, (_, key) => rowIs(0, `${key}`)))
  },

  /** A message to `new.era` begins one at seq 2. The server notes the eras of conditions, and refuses each batch. */
  async restore() {
    const other = await connect(server)
    await other.publishBatch(["kept", "tea"].map((key) => ({ table: name, key, value: "1" })))
    const [kept, tea] = (await table.getMany(["kept", "tea"])).values()
    await other.publish(name, "1")
    const [, lastSeq] = await read(name)
    await other.publish("new.era", "1")
    other.close()
    await Promise.all([...sockets].filter((socket) => !socket.destroyed).map((socket) => once(socket.destroy(), "close")))
    const { seq } = await client.publish("after", "1")
    const conditions = [{ filter: name, seq: lastSeq }, rowIs(kept.seq, "kept"), rowIs(tea.seq), { filter: "after", seq }]
    const write = () => assert.rejects(client.publishBatch([[name, "x"]], { conditions }), Conflict)
    await write()
    await table.get("tea")
    await write()
  },
}
await cases[name]()
client.close()
console.log("done")
