// Uses nodes that fail at the times of test_outages.py, and prints what it saw. The name of the case comes first.
const [module, name, options, ...servers] = process.argv.slice(2)
const { connect } = await import(module)

const now = () => performance.now() / 1000
const until = (time) => new Promise((resolve) => setTimeout(resolve, 1000 * (time - now())))
/** How `call` has ended, and when. */
const ending = (call) => call.then(() => ["done", now()], ({ code }) => [code, now()]) // prettier-ignore

if (name.endsWith("in order")) Math.random = () => 0.5 // the shuffle then leaves the servers as they are given
const states = []
const onState = ({ name, cause }) => states.push(cause ? `${name} ${cause.kind}` : name)
const client = await connect(servers, { onState, ...JSON.parse(options) })
const publish = (options) => ending(client.publish("t", "x", options))
const get = () => ending(client.table("t").get("k", { linearizable: false }))

const cases = {
  first: publish,
  "first in order": publish,
  "hurried in order": async () => {
    const first = await publish({ timeout: 0.5 })
    await until(3)
    return [first, await publish({ timeout: 0.5 })]
  },
  "many clients": () => {
    const publishFromNewClient = async () => {
      const another = await connect(servers)
      await another.publish("t", "x")
      another.close()
    }
    return Promise.all(Array.from({ length: 40 }, publishFromNewClient))
  },
  publish: async () => {
    await publish()
    await until(5)
    return publish()
  },
  "publish again": async () => {
    const first = await publish()
    await until(10)
    return [first, await publish()]
  },
  "publish often": async () => {
    for (let count = 0; count < 30; count++) await client.publish("t", "x")
    return now()
  },
  unsent: async () => {
    await publish()
    await until(5)
    const sent = publish({ timeout: 4 })
    await until(6.5)
    return Promise.all([sent, publish({ timeout: 1 })])
  },
  subscribe: () => ending(client.subscribe("t", { timeout: 3 }).next()),
  read: async () => {
    await get()
    await until(5)
    return ending(client.table("t").get("k", { linearizable: false, timeout: 3 }))
  },
  "fail fast": async () => {
    await publish()
    await until(5)
    const endings = [await publish({ timeout: 2 })]
    await until(11)
    endings.push(await publish(), await get())
    await until(24)
    return [...endings, await publish(), await get()]
  },
  "fail fast after a large request": async () => {
    const publishOnce = (payload) => ending(client.publishOnce(`${now()}`, [["t", payload]], { timeout: 2 }))
    await publishOnce(crypto.getRandomValues(new Uint8Array(20_000)))
    await publishOnce("x")
    await until(5)
    await publishOnce("x")
    await until(9)
    return publishOnce("x")
  },
  /** The node takes no connection after the first two, so a call that needs a third fails. */
  "no further connection": async () => {
    await Promise.all([publish(), get()])
    await until(5)
    const endings = [await ending(client.publishOnce("order", [["t", "x"]], { timeout: 4 }))]
    return [...endings, await publish(), await get()].map(([code]) => code)
  },
  "short calls": async () => {
    const publishOnce = () => ending(client.publishOnce(`${now()}`, [["t", "x"]], { timeout: 1 }))
    await publishOnce()
    const names = []
    for (let time = 5; time < 15; time += 1.3) {
      await until(time)
      await publishOnce()
      names.push(client.state.name)
    }
    return names
  },
  listeners: async () => {
    const heard = []
    console.warn = () => {}
    client.onState(() => JSON.parse("{"))
    client.onState(() => heard.push("removed"))()
    client.onState((state) => heard.push(state === client.state && Object.isFrozen(state)))
    await publish()
    const { state } = client
    await get()
    return [...heard, state === client.state]
  },
  once: async () => {
    const calls = Array.from({ length: 60 }, (_, number) => client.publishOnce(`${number}`, [["t", "x"]]))
    return (await Promise.all(calls)).length
  },
  /** Four clients use all sockets of a mini program, which then stop sending. Returns the most that were open. */
  "no free socket": async () => {
    const mini = await import(new URL("sdk/dist/mini.js", module))
    const sockets = new Set()
    let most = 0
    const connectSocket = ({ url, protocols }) => {
      const socket = Object.assign(new WebSocket(url, protocols), { binaryType: "arraybuffer" })
      most = Math.max(most, sockets.add(socket).size)
      return {
        send: ({ data }) => socket.send(data),
        close: () => sockets.delete(socket) && socket.close(),
        onOpen: (listener) => (socket.onopen = listener),
        onMessage: (listener) => (socket.onmessage = listener),
        onError: (listener) => (socket.onerror = listener),
        onClose: (listener) => (socket.onclose = listener),
      }
    }
    const platform = { connectSocket, request() {}, getStorageSync() {}, setStorageSync() {} }
    const apps = await Promise.all(Array.from({ length: 4 }, () => mini.connect(servers, { platform })))
    await Promise.all(apps.map((app) => app.publish("t", "x")))
    for (const socket of sockets) socket.send = () => {}
    await Promise.all(apps.map((app) => app.publish("t", "x")))
    for (const app of apps) app.close()
    return most
  },
  idle: async () => {
    const [begin, end] = [until(5), until(65)]
    let timers = 0
    for (const name of ["setTimeout", "setInterval"]) {
      const set = globalThis[name]
      globalThis[name] = (work, ms) => set(() => work(void timers++), ms)
    }
    await publish()
    await begin
    timers = 0
    await end
    return timers
  },
}
const result = await cases[name]()
if (name !== "subscribe" && name !== "read") client.close() // those must end by themselves
process.on("exit", () => console.log(JSON.stringify({ result, states, ended_at: now() })))
