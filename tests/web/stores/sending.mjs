import { deepEqual, equal, ok, rejects } from "node:assert/strict"
import { check, watch } from "./scene.mjs"
import { failure, never, tokenOf } from "./twins.mjs"

const failWith = (code, outcome) => () => Promise.reject(failure(code, outcome))
const storeWithoutAnswer = (store) => store() && never()

/** Closes a page during its attempt to send "a", behind which "b" waits. */
async function interrupt({ cluster, open, pass }, fault = never) {
  const tab = await open()
  cluster.echoes = false
  cluster.faults.push(fault)
  tab.now.send("a")
  tab.now.send("b")
  tab.close()
  await pass()
  cluster.echoes = true
}

function assertOneLineWithOneKey(snapshots) {
  for (const { lines } of snapshots) equal(lines.length, 1)
  equal(new Set(snapshots.map(({ lines }) => lines[0].key)).size, 1)
}

await check({
  async "a line keeps its key if its ack comes first"({ cluster, storage, open, pass }) {
    const tab = await open()
    tab.snapshots.length = 0
    cluster.echoes = false
    tab.now.send("a")
    equal(tab.shown, "a pending")
    await pass()
    equal(tab.shown, "a sent")
    cluster.echo(cluster.messages[0])
    await pass()
    assertOneLineWithOneKey(tab.snapshots)
    equal(storage.length, 0)
  },
  async "a line keeps its key if its echo comes first"({ cluster, open, pass }) {
    const tab = await open({ storage: undefined })
    tab.snapshots.length = 0
    cluster.faults.push(storeWithoutAnswer)
    tab.now.send("a")
    await pass()
    equal(tab.shown, "a sent")
    assertOneLineWithOneKey(tab.snapshots)
  },
  async "no outage fails a line or lets another pass it"({ cluster, open, pass }) {
    const tab = await open()
    cluster.faults = ["not_sent", "unavailable", "bad_token", "busy"].map((code) => failWith(code))
    cluster.faults.push(failWith("outcome_unknown", "unknown"))
    for (const text of "ab") tab.now.send(text)
    await pass()
    equal(tab.shown, "a sent, b sent")
  },
  async "a refused line stays failed until it is discarded"({ cluster, storage, open, pass }) {
    const tab = await open()
    cluster.faults.push(failWith("not_sent"), failWith("forbidden"))
    for (const text of "ab") tab.now.send(text)
    await pass()
    const reloaded = await open()
    equal(reloaded.shown, "b sent, a failed")
    equal(reloaded.now.lines[1].error.code, "forbidden")
    reloaded.now.discard(reloaded.now.lines[1].key)
    await pass()
    deepEqual([reloaded.shown, storage.length], ["b sent", 0])
  },
  async "a refusal after an unknown outcome is unknown until the line turns up"({ cluster, open, pass }) {
    const tab = await open()
    let arrive
    const delay = (store) => {
      arrive = store
      throw failure("unavailable", "unknown")
    }
    cluster.faults.push(delay, failWith("not_sent"), failWith("forbidden"))
    tab.now.send("a")
    await pass()
    equal(tab.shown, "a unknown")
    arrive()
    await pass()
    equal(tab.shown, "a sent")
  },
  async "a refusal after the attempt of another page is unknown"(scene) {
    await interrupt(scene)
    scene.cluster.faults.push(failWith("forbidden"), failWith("forbidden"))
    equal((await scene.open()).shown, "a unknown, b failed")
  },
  async "a full storage still records an attempt"(scene) {
    scene.storage.itemsMax = 1
    await interrupt(scene)
    scene.cluster.faults.push(failWith("forbidden"))
    equal((await scene.open()).shown, "a unknown")
  },
  async "an interrupted line is resent after a weekend"(scene) {
    await interrupt(scene)
    scene.stepClock(3)
    equal((await scene.open()).shown, "a sent, b sent")
  },
  async "after a week only lines without an attempt are sent"(scene) {
    await interrupt(scene)
    scene.stepClock(7)
    equal((await scene.open()).shown, "b sent, a unknown")
  },
  async "a clock that steps far back makes an attempt unknown"(scene) {
    await interrupt(scene)
    scene.stepClock(-365)
    equal((await scene.open()).shown, "b sent, a unknown")
  },
  async "a line whose name is forgotten early is not doubled"(scene) {
    await interrupt(scene, storeWithoutAnswer)
    scene.cluster.names.clear()
    watch(scene.session().connection())
    await scene.pass()
    deepEqual(scene.cluster.texts, ["a", "b"])
  },
  async "a line beyond the reach of the search is unknown"(scene) {
    await interrupt(scene, storeWithoutAnswer)
    scene.cluster.names.clear()
    for (let count = 0; count < 1_100; count++) scene.cluster.append("chat.anna", "later")
    ok((await scene.open()).shown.endsWith("later sent, b sent, a unknown"))
  },
  async "an attempt that has slept for a week gets no token"({ cluster, open, stepClock }) {
    const tab = await open()
    cluster.faults.push(never)
    tab.now.send("a")
    ok(await cluster.clients[0].token())
    stepClock(7)
    await rejects(cluster.clients[0].token(), { code: "unavailable" })
  },
  async "two offline tabs keep the order while the clock steps back"({ cluster, storage, open, pass, stepClock }) {
    cluster.isOffline = true
    const tabs = [await open(), await open()]
    for (const [index, text] of [..."abcd"].entries()) {
      tabs[index % 2].now.send(text)
      stepClock(-0.1)
    }
    tabs[0].close()
    tabs[0] = await open()
    equal(tabs[0].shown, "a pending, b pending, c pending, d pending")
    cluster.isOffline = false
    await pass()
    for (const tab of tabs) equal(tab.shown, "a sent, b sent, c sent, d sent")
    equal(storage.length, 0)
  },
  async "a tab sends the lines that another has left"(scene) {
    const listeners = []
    scene.globals.window = { addEventListener: (_type, listener) => listeners.push(listener) }
    watch(scene.session().connection())
    await interrupt(scene)
    for (const key of scene.storage.items.keys()) listeners[0]({ key })
    await scene.pass()
    deepEqual(scene.cluster.texts, ["a", "b"])
  },
  async "a line that has left the storage is neither resent nor hidden"({ cluster, storage, open, pass }) {
    const tab = await open()
    cluster.isOffline = true
    tab.now.send("a")
    await pass()
    storage.items.clear()
    cluster.isOffline = false
    await pass()
    equal(tab.shown, "a unknown")
  },
  async "lines are sent once whichever call of the storage throws"({ cluster, storage, open, pass }) {
    for (const method of ["key", "getItem", "setItem", "removeItem"]) {
      const broken = Object.create(storage)
      broken[method] = () => {
        throw { errMsg: "denied" }
      }
      Object.defineProperty(broken, "length", { get: () => storage.length })
      storage.items.clear()
      cluster.messages = []
      const tab = await open({ storage: broken })
      for (const text of "ab") tab.now.send(text)
      if (method !== "removeItem") equal(tab.now.error.code, "not_saved")
      await pass()
      equal(tab.shown, "a sent, b sent", method)
      tab.close()
    }
  },
  async "no tab sends a line ahead of one that could not be saved"({ cluster, storage, open }) {
    const tab = await open()
    cluster.faults.push(never)
    storage.itemsMax = 0
    tab.now.send("a")
    storage.itemsMax = Infinity
    tab.now.send("b")
    await open()
    deepEqual([cluster.texts, tab.shown, tab.now.error.code], [[], "a pending, b pending", "not_saved"])
  },
  async "junk in the storage is skipped"(scene) {
    await interrupt(scene)
    for (const [index, junk] of ["", "{", "null", "[]", '{"text":5}'].entries())
      for (const room of ["chat", "", "*"]) scene.storage.setItem(`lanyinglog:line anna ${room} ${index}`, junk)
    equal((await scene.open()).shown, "a sent, b sent")
  },
  async "lines wait for a token of their own user"({ cluster, open, pass }) {
    const user = "李.娜?>"
    let token = null
    const tab = await open({ user, token: () => token })
    const connection = watch(tab.session.connection())
    tab.now.send("a")
    deepEqual([connection.now.state, connection.now.error.code], ["unauthorized", "signed_out"])
    token = tokenOf("ben")
    equal((await open({ user: "ben" })).shown, "")
    deepEqual([tab.shown, connection.now.error.code], ["a pending", "wrong_user"])
    token = tokenOf(user)
    await pass()
    deepEqual([tab.shown, tab.now.lines[0].author, connection.now.error], ["a sent", user, null])
    equal(cluster.messages[0].topic, "chat.%E6%9D%8E%2E%E5%A8%9C%3F%3E")
  },
  async "a copied name neither confirms a line nor repeats a key"({ cluster, open, pass }) {
    const tab = await open()
    cluster.faults.push(never)
    tab.now.send("a")
    const headers = { "line-name": tab.now.lines[0].key.split(" ")[1] }
    for (const topic of ["chat.ben", "chat.ben", "chat.%"]) cluster.append(topic, "a", headers)
    await pass()
    equal(tab.now.lines.map((line) => `${line.author} ${line.status}`).join(), "ben sent,ben sent,% sent,anna pending")
    equal(new Set(tab.now.lines.map((line) => line.key)).size, 4)
  },
  async "a queue takes 100 lines"({ cluster, open, pass }) {
    const tab = await open()
    const texts = Array.from({ length: 100 }, (_, index) => `${index}`)
    ok(texts.every(tab.now.send))
    deepEqual([tab.now.send("more"), tab.now.error.code], [false, "too_many_lines"])
    await pass()
    deepEqual([cluster.texts, tab.now.error], [texts, null])
  },
})
