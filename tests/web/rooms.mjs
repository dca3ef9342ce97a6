// Rooms and newer tokens. The name of the case comes first. It prints "done" if all assertions hold.
import assert from "node:assert/strict"

const [module, name, server, backendServer, signed] = process.argv.slice(2)
const { connect, roomTopic } = await import(module)
const tokens = JSON.parse(signed)
const backend = await connect(backendServer)
const forbidden = { code: "forbidden" }
const next = async (reader) => (await reader.next()).value
const brief = ({ room, user, role, removed }) => [room, user, role, removed]

let [token, asked] = ["", 0]
const client = await connect(server, { token: () => (asked++, token) })

const cases = {
  async request() {
    token = tokens.anna
    const answer = client.request("plain.ask", "?")
    const request = await next(backend.subscribe("plain.ask"))
    await backend.reply(request, "!")
    assert.equal((await answer).text, "!")
    await assert.rejects(client.history(request.headers["response-topic"]), forbidden)
  },
  async deletions() {
    token = tokens.anna
    const topic = "plain.own.".padEnd(255, "x")
    const [rude, typo, task, kept] = await client.publishMany(topic, ["rude", "helo", "task", "kept"])
    const record = await client.publish("plain.record", "stays")
    const deletions = client.subscribe(`$sys.deleted.${topic}`, { start: "new" })
    const results = await Promise.allSettled([
      client.deleteMessage(topic, rude.seq),
      client.publish("plain.around", "1"),
      client.deleteMessage("plain.own.other", kept.seq),
      client.deleteMessage(topic, 2 ** 50),
      client.deleteMessage("plain.record", record.seq),
      client.publish("plain.around", "2"),
      client.batch((batch) => (batch.deleteMessage(topic, typo.seq), batch.add(topic, "hello"))),
      client.batch((batch) => (batch.add(topic, "never"), batch.deleteMessage(topic, record.seq))),
    ])
    const codes = results.map(({ reason }) => (reason ? `${reason.code} ${reason.outcome}` : "ok"))
    const [wrong, refused] = ["bad_batch definite", "forbidden definite"]
    assert.deepEqual(codes, ["ok", "ok", wrong, wrong, refused, "ok", "ok", wrong])

    const jobs = backend.work("deleter", topic, { start: task.seq })
    const job = await next(jobs)
    assert.ok(await jobs.transaction(job, (result) => result.deleteMessage(job.topic, job.seq)))
    await client.deleteMessage(topic, rude.seq) // it is gone, which is no error
    for (const { seq } of [rude, typo, task, rude]) assert.equal((await next(deletions)).text, `${seq}`)
    const texts = async (filter) => (await client.history(filter)).messages.map(({ text }) => text)
    assert.deepEqual([await texts(topic), await texts("plain.around")], [["kept", "hello"], ["1", "2"]])

    // A room sends a line again if it can't find it, which must not bring a deleted one back.
    const send = async () => (await client.publishOnce("line-1", [["plain.own.anna", "rude"]]))[0]
    await client.deleteMessage("plain.own.anna", (await send()).seq)
    assert.deepEqual([(await send()).duplicate, await texts("plain.own.anna")], [true, []])

    for (const seq of [0, 1.5, "7", undefined, 7n]) await assert.rejects(client.deleteMessage(topic, seq), /a seq is/)
    await assert.rejects(client.deleteMessage(undefined, 1), { code: "bad_request" })
    for (const bad of ["$table.plain", "$sys.deleted.a"])
      await assert.rejects(backend.deleteMessage(bad, 1), { code: "bad_topic" })
    await assert.rejects(backend.deleteMessage("plain.*", 1), /has the wildcard/)
    assert.throws(() => client.subscribe(`$sys.deleted.${topic}x`), /has 256 bytes/)
  },
  async members() {
    token = tokens.anna
    const room = "🙂.三:年"
    const topic = roomTopic("room.{room}.chat", room)
    await backend.rooms.add(room, "anna", { role: "teacher" })
    await backend.rooms.add("js", ["anna"])
    assert.deepEqual([...(await client.rooms.of())], [["js", ""], [room, "teacher"]])
    const [own, members] = [client.rooms.watch(), client.rooms.watch({ room })]
    for await (const _ of own.current());
    assert.deepEqual(brief(await next(members)), [room, "anna", "teacher", false])
    const [leaving, staying] = [topic, "room.js.chat"].map((filter) => client.subscribe(filter, { start: "new" }))
    await Promise.all([leaving.ready(), staying.ready()])

    await client.rooms.add(room, "𠮷田")
    assert.deepEqual(brief(await next(members)), [room, "𠮷田", "", false])
    await assert.rejects(client.rooms.add("js", "ben"), forbidden)
    await assert.rejects(client.rooms.of("ben"), forbidden)
    for (const [mistake, message] of [
      [() => backend.rooms.add(room, ""), /1 to 255 bytes/],
      [() => backend.rooms.add(room, ["ben", "a\n"]), /U\+000A after "a"/],
      [() => backend.rooms.add(room, [2024001]), /is text, not the number 2024001/],
      [() => backend.rooms.add(room), /is text, not undefined/],
      [() => backend.rooms.add(room, "ben", "teacher"), /such as { role/],
      [() => backend.rooms.add(room, "anna", null), /such as { role/],
      [() => backend.rooms.watch("7b"), /such as { room/],
      [() => backend.presence([topic]), /a filter is text, not an array/],
      [() => backend.count(topic, 812), /such as { after/],
      [() => backend.count(topic, { after: "5" }), /not the text "5"/],
      [() => backend.history(topic, 2), /such as { limit/],
      [() => backend.history(topic, { before: 0 }), /seqs begin at 1/],
      [() => roomTopic("room.{room}.{user}", room, "anna"), /{user} in .* is no placeholder/],
    ])
      await assert.rejects(async () => mistake(), { code: "bad_request", message })
    await assert.rejects(backend.rooms.add(room, "ben", { rol: "x" }), /unknown option/)
    assert.deepEqual([...(await client.rooms.members(room)).keys()], ["anna", "𠮷田"])

    const before = asked
    await backend.batch((batch) => {
      batch.removeFromRoom(room, "anna")
      batch.addToRoom("js", "ben", { role: "speaker" })
      batch.add(topic, "secret")
      batch.add("room.js.chat", "hello")
    })
    await assert.rejects(leaving.next(), forbidden)
    assert.equal((await next(staying)).text, "hello")
    assert.equal(asked, before, "a removal needs no token, and closes no connection")
    await assert.rejects(members.next(), forbidden)
    assert.deepEqual(brief(await next(own)), [room, "anna", "", true])

    const change = { added: new Map([["cem", ""]]), changed: new Map(), removed: new Map([["anna", ""]]) }
    assert.deepEqual(await backend.rooms.replace("js", ["ben", "cem"], { dryRun: true }), change)
    await assert.rejects(backend.rooms.replace("js", []), /empty list/)
    await assert.rejects(client.rooms.remove("js", "ben"), forbidden)
    for (const _ of ["as a member", "again"]) await client.rooms.leave("js")
    assert.deepEqual([...(await backend.rooms.members("js"))], [["ben", "speaker"]])
    await backend.rooms.replace("js", new Map([["cem", "teacher"]]))
    assert.deepEqual([...(await backend.rooms.members("js"))], [["cem", "teacher"]])
  },

  async tokens() {
    token = tokens.a
    const first = client.subscribe("plain.a", { start: "new" })
    await first.ready()
    await client.publish("plain.a", "1")
    await client.table("plain").get("a")

    // A node catches up before each refusal, so some come after other subscriptions have finished with the newer token.
    let before
    for (let round = 0; round < 20; round++) {
      before = asked
      await Promise.all([1, 2, 3, 4, 5].map(() => assert.rejects(client.subscribe("plain.b").ready(), forbidden)))
      assert.equal(asked - before, 1, "they share one newer token, and do not ask again")
    }
    await assert.rejects(client.table("plain").watch("b").next(), forbidden)

    token = tokens.ab
    before = asked
    const second = client.subscribe("plain.b")
    await second.ready()
    assert.equal(asked - before, 1)
    await client.publish("plain.b", "2")
    assert.equal((await next(second)).text, "2")
    const rows = client.table("plain").watch("b")
    for await (const _ of rows.current());
    await backend.table("plain").put("b", "3")
    assert.equal((await next(rows)).text, "3")

    before = asked
    for (const _ of [1, 2]) await assert.rejects(client.publish("plain.c", "4"), forbidden)
    await client.publish("plain.a", "5")
    assert.deepEqual([(await next(first)).text, (await next(first)).text, asked], ["1", "5", before]) // it has the newest token

    // A read that waits for a new token, or for another node, holds up no other read.
    const plain = client.table("plain")
    await plain.get("b") // the connection of linearizable reads gets the newer token too
    let refused
    for (const [key, options, code] of [["c", {}, "forbidden"], ["a", { minSeq: 2 ** 50, timeout: 600 }]]) {
      let give
      await new Promise((isAsked) => {
        token = { then: (resolve) => ((give = resolve), isAsked()) }
        refused = plain.get(key, options)
      })
      assert.equal((await plain.get("b", { timeout: 20 })).text, "3")
      if (!code) break
      give((token = tokens.ab))
      await assert.rejects(refused, { code })
    }
  },
}
await cases[name]()
console.log("done")
process.exit(0)
