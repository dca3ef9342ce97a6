import { deepEqual, equal, match, ok, throws } from "node:assert/strict"
import { check, watch } from "./scene.mjs"
import { failure, never } from "./twins.mjs"

function write(cluster, author, texts) {
  return Array.from(texts, (text) => cluster.append(`chat.${author}`, `${text}`))
}
const numbers = (count) => Array(count).keys()

await check({
  async "a removed line leaves every page, and is not unread"({ cluster, open, pass }) {
    write(cluster, "ben", "abc")
    const [anna, ben] = [await open(), await open({ user: "ben" })]
    ben.now.remove(ben.now.lines[1].key)
    ben.now.remove(ben.now.lines[1].key)
    equal(ben.now.lines.map((line) => line.isRemoving).join(), "false,true,false")
    await pass()
    deepEqual([anna.shown, anna.now.unread, ben.shown, ben.now.error], ["a sent, c sent", 2, "a sent, c sent", null])
    deepEqual(cluster.texts, ["a", "b", "c", "2"])
  },
  async "a deletion drops only the line of its log, topic and seq"({ cluster, open, pass }) {
    write(cluster, "ben", "ab")
    const tab = await open()
    cluster.delete("chat.cem", 1)
    cluster.log = "chat"
    cluster.delete("chat.ben", 2)
    await pass()
    equal(tab.shown, "a sent, b sent")
  },
  async "unread is filled up from older lines"({ cluster, open, pass }) {
    const lines = write(cluster, "ben", numbers(130))
    const tab = await open()
    for (const { topic, seq } of lines.slice(-60)) cluster.delete(topic, seq)
    await pass()
    deepEqual([tab.now.unread, tab.now.lines.length], [70, 70])
  },
  async "a page of older lines brings no line that was deleted while it was under way"({ cluster, open, pass }) {
    const lines = write(cluster, "anna", numbers(101))
    cluster.put("anna.chat", "101")
    const tab = await open()
    let answer
    cluster.slowHistory = new Promise((resolve) => (answer = resolve))
    tab.now.loadOlder()
    await pass()
    for (const { topic, seq } of lines.slice(1, 51)) cluster.delete(topic, seq)
    await pass()
    answer()
    await pass()
    deepEqual([tab.now.lines.length, tab.now.lines[0].text, tab.now.lines[1].text], [51, "0", "51"])
  },
  async "a line that is only acknowledged can be removed, and its late echo is ignored"({ cluster, open, pass }) {
    const tab = await open()
    cluster.echoes = false
    tab.now.send("a")
    await pass()
    const echo = { ...cluster.messages[0] }
    tab.now.remove(tab.now.lines[0].key)
    await pass()
    equal(tab.shown, "")
    cluster.echo(echo)
    await pass()
    deepEqual([tab.shown, cluster.messages[0].isDeleted], ["", true])
  },
  async "an acknowledged line leaves if only its deletion arrives"({ cluster, open, pass }) {
    const tab = await open()
    cluster.echoes = false
    tab.now.send("a")
    await pass()
    cluster.echo(cluster.delete("chat.anna", 1))
    await pass()
    equal(tab.shown, "")
  },
  async "a line that is deleted before its ack leaves the page and the storage"({ cluster, storage, open, pass }) {
    const tab = await open()
    cluster.faults.push((store) => {
      store()
      cluster.delete("chat.anna", 1)
      return never()
    })
    tab.now.send("a")
    await pass()
    deepEqual([tab.shown, storage.length], ["", 0])
  },
  async "a reload does not bring back a saved line that was stored and deleted"({ cluster, storage, open, pass }) {
    const tab = await open()
    cluster.echoes = false
    cluster.faults.push((store) => store() && never())
    tab.now.send("a")
    tab.close()
    await pass()
    cluster.delete("chat.anna", 1)
    ok(storage.length)
    deepEqual([(await open()).shown, storage.length, cluster.texts], ["", 0, ["a", "1"]])
  },
  async "a refused removal is shown until retry, and the room goes on"({ cluster, open, pass }) {
    write(cluster, "ben", "a")
    const tab = await open()
    cluster.mayDelete = false
    tab.now.remove(tab.now.lines[0].key)
    tab.now.send("b")
    await pass()
    const [{ error, isRemoving }] = tab.now.lines
    deepEqual([tab.shown, isRemoving, error.code, tab.now.error], ["a sent, b sent", false, "forbidden", error])
    match(error.message, /was not removed/)
    tab.now.retry()
    await pass()
    deepEqual([tab.shown, tab.now.lines[0].error, tab.now.error], ["a sent, b sent", null, null])
  },
  async "a removal that fails while its room is closed is shown later, and retry repeats it"(scene) {
    const { cluster, open, pass } = scene
    write(cluster, "anna", "a")
    const tab = await open()
    watch(tab.session.connection())
    let fail
    cluster.slowHistory = new Promise((_, reject) => (fail = reject))
    tab.now.remove(tab.now.lines[0].key)
    tab.close()
    await pass()
    fail(failure("unavailable", "unknown"))
    cluster.slowHistory = null
    const again = watch(tab.session.room("chat.*"))
    await pass()
    match(again.now.error.message, /may not have been removed/)
    again.now.retry()
    await pass()
    deepEqual([again.shown, again.now.error], ["", null])
  },
  async "the error of a removal ends when somebody else deletes the line"({ cluster, open, pass }) {
    write(cluster, "ben", "a")
    const tab = await open()
    cluster.mayDelete = false
    tab.now.remove(tab.now.lines[0].key)
    await pass()
    cluster.delete("chat.ben", 1)
    await pass()
    deepEqual([tab.shown, tab.now.error], ["", null])
  },
  async "a page from before a restore does not delete the line that has the same seq"({ cluster, open, pass }) {
    write(cluster, "anna", "a")
    const tab = await open()
    cluster.messages[0] = { ...cluster.messages[0], text: "other", timestamp: 9n }
    tab.now.remove(tab.now.lines[0].key)
    await pass()
    deepEqual(cluster.texts, ["other"])
    match(tab.now.error.message, /was not removed: .* restored/)
  },
  async "a line in the room's former log is not reported as removed"({ cluster, open, pass }) {
    write(cluster, "anna", "a")
    const tab = await open()
    cluster.log = "chat"
    tab.now.remove(tab.now.lines[0].key)
    await pass()
    equal(tab.shown, "a sent")
    match(tab.now.error.message, /was not removed: .* replaced/)
  },
  async "remove discards a failed line, and refuses a pending one"({ cluster, storage, open, pass }) {
    const tab = await open()
    cluster.faults.push(() => Promise.reject(failure("forbidden")))
    tab.now.send("a")
    await pass()
    tab.now.remove(tab.now.lines[0].key)
    tab.now.remove("no line's key")
    deepEqual([tab.shown, storage.length, tab.now.error], ["", 0, null])
    tab.now.send("b")
    tab.now.remove(tab.now.lines[0].key)
    await pass()
    equal(tab.shown, "b sent")
    match(tab.now.lines[0].error.message, /was not removed: it was not sent yet/)
    throws(() => tab.now.remove(tab.now.lines[0]), /key is a string/)
  },
})
