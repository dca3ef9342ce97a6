// Runs one case of test_apps.py in a mini program, with the file that a node serves.
import assert from "node:assert/strict"
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises"
import { WeChat } from "../../../jepsen-style/acceptance/phone.mjs"
import { classChat } from "./class_chat.mjs"
import { ask, finish, servers } from "./school.mjs"

const source = await (await fetch(`${servers[0].replace("ws", "http")}/lanyinglog-mini.js`)).text()
const browser = await import(process.argv[2])
const token = await ask("administrator")

async function open(options, given = servers, code = source) {
  const app = new WeChat(code, given)
  return [await app.lanyinglog.connect(given, { token, platform: app.wx, timeout: 60, ...options }), app]
}
const next = async (feed) => (await feed.next()).value
const same = (actual, expected) => assert.equal(JSON.stringify(actual), JSON.stringify(expected))
async function textsOf(client, topic) {
  const texts = []
  for await (const { text } of client.subscribe(topic, { until: "last" })) texts.push(text)
  return texts
}
async function until(isDone) {
  while (!isDone()) await sleep(10)
}

const CASES = {
  async "class chat"() {
    const app = new WeChat(source, servers)
    return app.run(`(${classChat})`)(app.lanyinglog, servers, { platform: app.wx }, async (trouble) => {
      if (trouble === "new token") app.aheadMs -= 3_600_000
      if (trouble !== "background") return ask(trouble)
      await nextTurn() // so that a batch is sent, and its acknowledgement lost
      app.hide()
      const token = await ask(trouble)
      app.aheadMs += 60_000
      app.show()
      return token
    })
  },

  async "connect names what the platform lacks"() {
    const connect = (before, hasWx = true) => {
      const app = new WeChat(source, servers, before)
      return app.lanyinglog.connect(servers, hasWx ? { platform: app.wx } : {})
    }
    await assert.rejects(connect("delete this.BigInt"), { code: "unsupported", message: /no BigInt$/ })
    await assert.rejects(connect("delete Object.fromEntries"), /no Object.fromEntries$/)
    await assert.rejects(connect("delete Array.prototype.flatMap"), /no Array.flatMap$/)
    await assert.rejects(connect("delete wx.request"), /no request$/)
    await assert.rejects(connect("", false), /no WebSocket, no fetch: .*platform: wx/)
    await assert.rejects(connect("function WebSocket() {}", false), /has no fetch$/)
    const [client] = await open()
    for (const call of ["enable", "disable"]) await assert.rejects(client.push[call](), /use push.register/)
    delete globalThis.WebSocket
    const inNode = await browser.connect(servers, { timeout: Infinity })
    await assert.rejects(inNode.publish("a", "1"), /--experimental-websocket/)
    globalThis.document = {}
    await assert.rejects(browser.connect(servers), /has no WebSocket$/)
  },

  async "uni-app gets at most one socket in a millisecond"() {
    const [client, app] = await open()
    app.run(`{
      const connectSocket = wx.connectSocket
      let reads = 0
      Date.now = () => Math.floor(reads++ / 1000)
      ids = []
      wx.connectSocket = (options) => (ids.push(Date.now()), connectSocket(options))
    }`)
    await Promise.all([client.tables(), client.publish("ids", "1"), client.subscribe("ids").ready()])
    const ids = app.run("ids")
    assert(ids.length > 1 && new Set(ids).size === ids.length, `${ids}`)
  },

  async "a page works although tree shaking has emptied uni"() {
    const [stored, module] = [new Map(), {}]
    const localStorage = { getItem: (key) => stored.get(key), setItem: (key, value) => stored.set(key, value) }
    const window = Object.assign(new EventTarget(), { document: new EventTarget(), localStorage })
    new Function("module", "window", source)(module, window)
    const client = await module.exports.connect(servers, { token, platform: { request() {} }, timeout: 60 })
    await client.publishMany("page", ["0", "1"])
    for await (const { text } of client.subscribe("page", { remember: "feed" })) if (text === "1") break
    assert.equal(stored.size, 1)
  },

  async "a subscription logs that its domain is not registered"() {
    const [client, app] = await open()
    const logged = new Promise(app.run("(tell) => { console = { warn: (_, text) => tell(text) } }"))
    app.run(`wx.connectSocket = ({ fail }) => {
      setTimeout(() => fail({ errMsg: "connectSocket:fail url not in domain list" }))
      return { onOpen() {}, onMessage() {}, onError() {}, onClose() {}, close() {} }
    }`)
    const ended = client.subscribe("a").next()
    assert.match(await logged, /not in domain list/)
    client.close()
    await ended.catch(() => {})
  },

  async "an inbox logs what is wrong with the token function"() {
    for (const [token, reason] of [
      [() => Promise.reject({ errMsg: "login:fail" }), /token function failed: login:fail/],
      [() => ({ token: "a" }), /must return a string/],
    ]) {
      const [client, app] = await open({ token })
      const logged = new Promise(app.run("(tell) => { console = { warn: (_, text) => tell(text) } }"))
      const ended = client.push.inbox().next()
      assert.match(await logged, reason)
      client.close()
      await ended
    }
  },

  async "a token function that fails is called after growing pauses, and no node is blamed"() {
    let calls = 0
    const [client] = await open({ token: () => Promise.reject(new Error(`down ${calls++}`)), timeout: 1 })
    const [, counted] = await Promise.allSettled([client.publish("lobby", "hello"), client.push.countUnread()])
    assert.match(counted.reason.message, /1 s: got no token .*down/)
    assert.ok(calls <= 8, `${calls} calls`)
    client.close()
  },

  async "the deadline does not hide why a request has failed"() {
    let calls = 0
    const token = () => (calls++ ? new Promise(() => {}) : Promise.reject(new Error("the first cause")))
    const [client] = await open({ token, timeout: 0.3 })
    await assert.rejects(client.push.countUnread(), /the first cause/)
  },

  async "phones with equal random numbers lose no message"() {
    const at = new Date(Date.now() + 3_600_000)
    for (const name of ["one", "other"]) await (await open())[0].publish("twins", name)
    const [[phone], [other]] = [await open(), await open()]
    await Promise.all([phone.log("main"), phone, other].map((client) => client.publishLater("twins", "later", { at })))
    same(await textsOf(phone, "twins"), ["one", "other"])
    assert.equal((await phone.delayed("twins")).length, 3)
  },

  async "text and hashes are those of a browser"() {
    const [[client, app], page] = [await open(), await browser.connect(servers, { token })]
    const edges = [0, 0x25, 0x80, 0x8f, 0x90, 0xa0, 0xbb, 0xbf, 0xc1, 0xc2, 0xe0, 0xed, 0xef, 0xf0, 0xf4, 0xf5]
    for (let number = 0; number < 1 << 16; number += 23) {
      const bytes = Uint8Array.from([0, 4, 8, 12], (bits) => edges[(number >> bits) & 15])
      assert.equal(new app.lanyinglog.Row("key", bytes).text, new TextDecoder().decode(bytes))
    }
    // A name's hash is part of the producer id. These lengths are at the ends of the hash's blocks.
    for (const length of [55, 56, 64]) {
      const batch = ["n".repeat(length), [["text", "%41 李娜 🍵 \ud800".repeat(20 * length)]]]
      await page.publishOnce(...batch)
      assert((await client.publishOnce(...batch))[0].duplicate)
    }
    await client.publish("text", app.run("new Uint8Array([97, 98, 99]).subarray(1, 2)"))
    same(await textsOf(client, "text"), await textsOf(page, "text"))
    assert.equal((await textsOf(client, "text"))[3], "b")
    await client.notify("bob", "Hi", { category: "课堂", collapse: "🍵" })
    await assert.rejects(client.notify("bob", "Hi", { collapse: "\u{f0000}" }), /collapse/)
  },

  async "calls take turns at the last socket"() {
    const [client] = await open()
    const feeds = ["turns", "class-typing.turns"].map((topic) => client.subscribe(topic))
    await Promise.all(feeds.map((feed) => feed.ready()))
    const jobs = client.work("turns", "asks")
    const answering = jobs.run((job) => client.reply(job, "tea"))
    assert.equal((await client.request("asks", "?")).text, "tea")
    await assert.rejects(client.work("one-more", "asks").next(), { code: "too_many_sockets" })

    let [sent, isOver] = [0, false]
    const stream = (async () => {
      while (!isOver) await client.publish("turns", `${sent++}`)
    })()
    await Promise.all([client.publish("class-typing.turns", "1"), ...Array.from({ length: 12 }, () => client.tables())])
    isOver = true
    await stream
    for (let number = 0; number < sent; number++) assert.equal((await next(feeds[0])).text, `${number}`)

    feeds[1].close()
    await client.work("one-more", "asks").next()
    await assert.rejects(client.subscribe("class-typing.turns").next(), /fewer logs/)
    await Promise.all([jobs.leave(), answering])
  },

  async "reads share the socket of subscriptions"() {
    const [client, app] = await open()
    await client.subscribe("shared").ready()
    const opened = app.urls.length
    await Promise.all([client.table("t").get("a", { linearizable: false }), client.history("shared"), client.count("shared")])
    assert.equal(app.urls.length, opened)
  },

  async "subscriptions move to the socket with the newest token"() {
    let newest
    const [[client], [writer], feeds] = [await open({ token: () => newest }), await open(), []]
    for (let number = 0; number < 5; number++) {
      newest = await ask("one more right")
      feeds.push(client.subscribe(`right.${number}`))
      await feeds[number].ready()
    }
    await writer.publishBatch(feeds.map((_, number) => [`right.${number}`, `${number}`]))
    for (const [number, feed] of feeds.entries()) assert.equal((await next(feed)).text, `${number}`)
  },

  async "it retries only the given address, and at once when the network returns"() {
    const [client, app] = await open({}, [servers[0]])
    const feed = client.subscribe("given")
    const [writer] = await open()
    await feed.ready()
    app.startTimer = () => 0 // so no backoff ends by itself
    for (const listeners of [app.onNetwork, app.onShow]) {
      const reading = next(feed)
      for (const socket of app.sockets) socket.close()
      await until(() => !app.sockets.size)
      for (const listener of listeners) listener({ isConnected: true })
      await writer.publish("given", "after")
      assert.equal((await reading).text, "after")
    }
  },

  async "remember resumes from either kind of storage"() {
    const [client, app] = await open()
    await client.publishMany("saved", ["0", "1", "2", "3", "4"])
    const [writes, stored] = [[], new Map()]
    const storage = {
      getItem: async (key) => stored.get(key) ?? null,
      setItem: (key, value) => new Promise((resolve) => writes.push(() => resolve(stored.set(key, value)))),
    }
    const subscribe = (client) => client.subscribe("saved", { remember: "feed" })
    for (const reader of [client, (await open({ storage }))[0]]) {
      for await (const message of subscribe(reader)) if (message.text === "3") break
      assert.equal((await next(subscribe(reader))).text, "3")
    }
    for (; writes.length; await nextTurn()) writes.pop()() // the newest write ends first
    same([...stored], [...app.storage])
    assert.equal((await next(subscribe((await open({ storage }))[0]))).text, "3")
  },

  async "the inbox gets an older entry that is late, even from a node that is behind"() {
    const [client, app] = await open()
    const answers = [
      ["inbox/unread?wait=25", { ids: ["5"], tag: "a" }],
      ["inbox?unread=true", { notifications: [{ id: "5" }] }],
      ["inbox/unread?wait=1.5&tag=a", { ids: ["3", "5"], tag: "b" }],
      ["inbox?unread=true", { notifications: [{ id: "5" }] }],
      ["inbox/unread?wait=1.5", { ids: ["3", "5"], tag: "b" }],
      ["inbox?unread=true", { notifications: [{ id: "3" }, { id: "5" }] }],
      ["inbox/unread?wait=1.5&tag=b", { ids: ["5", "7"], tag: "c" }],
      ["inbox?unread=true&after=5", { notifications: [{ id: "7" }] }],
    ]
    app.request = (url, _, tell) => {
      if (url.endsWith(answers[0]?.[0])) tell(200, JSON.stringify(answers.shift()[1]))
      else if (answers.length) tell(400, JSON.stringify({ error: "bad_request", detail: url }))
      else queueMicrotask(() => client.close())
      return new AbortController()
    }
    const events = []
    for await (const { id } of client.push.inbox({ onRemoved: (id) => events.push(`-${id}`) })) events.push(id)
    same(events, ["5", "3", "-3", "7"])
  },
}

finish((await CASES[process.argv[4]]()) ?? "passed")
