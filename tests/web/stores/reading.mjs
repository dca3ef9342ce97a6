import { deepEqual, equal, ok, throws } from "node:assert/strict"
import { check, watch } from "./scene.mjs"
import { failure } from "./twins.mjs"

function write(cluster, author, count) {
  for (let index = 0; index < count; index++) cluster.append(`chat.${author}`, `${cluster.messages.length}`)
}

function assertShowsNewest(tab, cluster, count) {
  deepEqual(
    Array.from(tab.now.lines, (line) => line.text),
    cluster.texts.slice(-count),
  )
}

await check({
  async "a store works only while it has listeners and outlasts a remount"({ cluster, session, pass, timers }) {
    write(cluster, "ben", 1)
    const store = session().room("chat.*")
    equal(store.getSnapshot(), store.getServerSnapshot())
    equal(cluster.clients.length, 0)
    watch(store).close()
    const tab = watch(store)
    await pass()
    deepEqual([tab.shown, cluster.calls, store.getServerSnapshot().lines.length], ["0 sent", 1, 0])
    tab.close()
    await pass()
    deepEqual([cluster.feeds(), cluster.clients[0].state.name, timers.size, tab.shown], [[], "closed", 0, ""])
    watch(store)
    await pass()
    equal(tab.shown, "0 sent")
  },
  async "50 rooms share a client, and have no timer when idle"({ cluster, session, pass, timers }) {
    const shared = session()
    for (let index = 0; index < 100; index++) watch(shared.room(`chat.${index % 50}.*`))
    await pass()
    deepEqual([cluster.clients.length, cluster.feeds().length, cluster.calls, timers.size], [1, 100, 50, 0])
  },
  async "10,000 lines are one snapshot, and scrollback has no gap"({ cluster, open, pass }) {
    const tab = await open()
    tab.snapshots.length = 0
    write(cluster, "ben", 10_000)
    await pass()
    deepEqual([tab.snapshots.length, tab.now.unread], [1, 100])
    assertShowsNewest(tab, cluster, 1_000)
    tab.now.loadOlder()
    tab.now.loadOlder()
    write(cluster, "ben", 5)
    await pass()
    assertShowsNewest(tab, cluster, 1_055)
  },
  async "unread omits own lines, reaches past a page, and follows other devices"({ cluster, open, pass }) {
    write(cluster, "ben", 70)
    write(cluster, "anna", 60)
    const [tab, phone] = [await open(), await open()]
    equal(phone.now.unread, 70)
    write(cluster, "ben", 1)
    await pass(0) // that line has arrived, but is not shown yet
    tab.now.markRead()
    equal(tab.now.unread, 1)
    await pass()
    equal(phone.now.unread, 1)
  },
  async "a device that was offline does not move the mark back"({ cluster, open, pass }) {
    write(cluster, "ben", 1)
    const tab = await open()
    cluster.isOffline = true
    tab.now.markRead()
    await pass()
    cluster.put("anna.chat", "9")
    cluster.isOffline = false
    await pass()
    deepEqual([cluster.rows.get("anna.chat").text, tab.now.error], ["9", null])
  },
  async "retry saves a mark that was refused"({ cluster, open, pass }) {
    write(cluster, "ben", 1)
    const tab = await open()
    cluster.mayUpdate = false
    tab.now.markRead()
    await pass(1)
    equal(tab.now.error.code, "forbidden")
    cluster.mayUpdate = true
    tab.now.retry()
    await pass()
    deepEqual([cluster.rows.get("anna.chat").text, tab.now.error], ["1", null])
  },
  async "a room loads and heeds only its own mark"({ cluster, session, pass }) {
    cluster.append("room.7.ben", "hello")
    for (const room of ["room.70", "room.8"]) cluster.put(`anna.${room}`, "9")
    cluster.put("anna.room.7", "0")
    const room = watch(session().room("room.7.*"))
    await pass()
    room.snapshots.length = 0
    cluster.put("anna.room.70", "10")
    await pass()
    deepEqual([cluster.loadedKeys, room.now.unread, room.snapshots], [["anna.room.7"], 1, []])
  },
  async "a mark outlasts its room only until it is saved"({ cluster, session, pass }) {
    write(cluster, "ben", 1)
    const shared = session()
    watch(shared.connection())
    async function visit(use = () => {}) {
      const room = watch(shared.room("chat.*"))
      await pass()
      const { unread } = room.now
      use(room.now)
      room.close()
      await pass(1)
      return unread
    }
    await visit((room) => {
      cluster.isOffline = true
      room.markRead()
    })
    cluster.isOffline = false
    equal(await visit(), 0)
    deepEqual([cluster.rows.get("anna.chat").text, cluster.feeds()], ["1", []])
    cluster.put("anna.chat", "")
    equal(await visit(), 1) // the session has not kept the mark
  },
  async "markRead before the lines have loaded marks those, and no later ones"({ cluster, session, pass }) {
    write(cluster, "ben", 2)
    const store = session().room("chat.*")
    store.getSnapshot().markRead() // a child's effect runs before its parent has subscribed
    const room = watch(store)
    await pass()
    deepEqual([cluster.rows.get("anna.chat")?.text, room.snapshots.some(({ unread }) => unread)], ["2", false])
    write(cluster, "ben", 1)
    await pass()
    equal(room.now.unread, 1)
  },
  async "a snapshot keeps the parts that have not changed"({ cluster, open, pass }) {
    write(cluster, "ben", 1)
    const tab = await open()
    cluster.faults.push(() => Promise.reject(failure("forbidden")))
    tab.now.send("refused")
    await pass()
    const { lines } = tab.now
    tab.snapshots.length = 0
    tab.now.markRead()
    await pass()
    deepEqual([tab.shown, tab.now.unread, tab.snapshots.length], ["0 sent, refused failed", 0, 1])
    equal(tab.now.lines, lines)
  },
  async "null skips a store"({ cluster, session, pass }) {
    const shared = session()
    const [room, presence, table] = [shared.room(null), shared.presence(null), shared.table(null)].map(watch)
    equal(room.now.send("hello"), false)
    room.now.markRead()
    await pass()
    deepEqual([room.shown, room.now.isLoaded, presence.now.count, table.now.rows.length], ["", false, 0, 0])
    deepEqual([room.now.error, presence.now.error, table.now.error, cluster.clients], [null, null, null, []])
  },
  async "a read notification leaves with the one that replaces it"({ cluster, session, pass }) {
    const inbox = watch(session().inbox())
    await pass()
    const [stream] = cluster.feeds("inbox")
    cluster.notifications = [{ id: "1", collapse: "7b", read: true }]
    stream.onCurrent()
    await pass()
    cluster.notifications = [{ id: "2", collapse: "7b", read: false }]
    stream.push(cluster.notifications[0])
    await pass()
    equal(inbox.now.notifications.map(({ id }) => id).join(), "2")
  },
  async "a room loads again after a gap, and says so"({ cluster, open, pass }) {
    const tab = await open()
    for (const code of ["trimmed", "rewound", "unknown_log"]) {
      cluster.feeds("room")[0].push(failure(code))
      cluster.messages = []
      cluster.append("chat.ben", code)
      await pass()
      deepEqual([tab.shown, tab.now.error.code], [`${code} sent`, code])
    }
  },
  async "each store shows a refusal, and waits for retry"({ cluster, session, pass }) {
    for (const kind of ["table", "presence", "inbox", "room"]) {
      const view = watch(session()[kind]("chat.*"))
      await pass()
      cluster.feeds(kind)[0].push(failure("forbidden"))
      await pass(60)
      deepEqual([view.now.error.code, cluster.feeds(kind).length], ["forbidden", 0])
      view.now.retry()
      await pass()
      deepEqual([view.now.error, cluster.feeds(kind).length], [null, 1])
    }
  },
  async "10,000 rows are one snapshot, and a restore replaces them"({ cluster, session, pass }) {
    const table = watch(session().table("prices"))
    await pass()
    table.snapshots.length = 0
    for (let index = 10_000; index >= 0; index--) cluster.put(`${index}`, "1")
    cluster.put("0", "")
    await pass()
    deepEqual([table.snapshots.length, table.now.rows.length, table.now.rows[0].key], [1, 10_000, "1"])
    cluster.rows.clear()
    cluster.feeds("table")[0].push(failure("rewound"))
    await pass()
    deepEqual([table.now.rows.length, table.now.error], [0, null])
  },
  async "the inbox keeps read entries and drops cancelled ones"({ cluster, session, pass, timers }) {
    const inbox = watch(session().inbox())
    const shown = () => inbox.now.notifications.map(({ id, read }) => `${id} ${read}`).join()
    await pass()
    const [stream] = cluster.feeds("inbox")
    cluster.notifications = [
      { id: "2", read: false },
      { id: "1", read: true },
    ] // from a node that lags
    for (const id of "23") stream.push({ id })
    stream.onCurrent()
    await pass()
    deepEqual([shown(), inbox.now.unread], ["3 false,2 false,1 true", 2])
    for (const id of "23") stream.onRemoved(id)
    await pass()
    deepEqual([shown(), timers.size], ["2 true,1 true", 0])
  },
  async "a withdrawn notification leaves the inbox and the screen, also if a node lags"(scene) {
    const { cluster, session, pass, globals } = scene
    const closed = []
    const shown = ["1", "2"].map((id) => ({ data: { lanyinglog: { id } }, close: () => closed.push(id) }))
    const registration = { getNotifications: async () => [{ data: null }, ...shown] }
    globals.navigator = { serviceWorker: { getRegistrations: async () => [registration] } }
    const inbox = watch(session().inbox())
    await pass()
    const [stream] = cluster.feeds("inbox")
    cluster.notifications = ["2", "1"].map((id) => ({ id, read: false }))
    for (const id of "12") stream.push({ id })
    stream.onCurrent()
    await pass()
    stream.onRemoved("1")
    await pass(0.5)
    equal(inbox.now.unread, 1)
    cluster.notifications.pop()
    await pass()
    deepEqual([inbox.now.notifications.map(({ id }) => id).join(), inbox.now.unread, closed], ["2", 1, ["1"]])
  },
  async "mistakes are named"({ cluster, session, open }) {
    throws(() => session({ user: "" }), /user must/)
    throws(() => session({ token: "text" }), /token must/)
    throws(() => session({ storage: { getItem() {} } }), /storage must/)
    for (const filter of ["7b", "room.*.chat.*", "room.>"]) throws(() => session().room(filter), /a room is/)
    cluster.connect = () => Promise.reject(failure("bad_request"))
    const tab = await open()
    equal(tab.now.error.code, "bad_request")
    ok(tab.session.connection().getSnapshot().error)
  },
})
