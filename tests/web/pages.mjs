// A page in virtual time, for test_pages.py. Its WebSockets lead to a scripted node, and its HTTP is answered here.
import { connect as connectTcp } from "node:net"
import { tokenOf } from "./stores/twins.mjs"

const [module, address, name, ...given] = process.argv.slice(2)
const { connect, parts } = await import(module)
const [, , , , , , encodeFrame] = parts
const [HELLO, SUBSCRIBE, ERROR] = [1, 3, 73]
const REFUSAL = encodeFrame(ERROR, 0, { code: "bad_token", message: "expired", outcome: "definite" })

const now = () => performance.now() / 1000
const sleep = (seconds) => new Promise((resolve) => setTimeout(resolve, 1000 * seconds))
const events = new EventTarget()
for (const name of ["addEventListener", "removeEventListener"]) globalThis[name] = events[name].bind(events)
Object.defineProperty(globalThis, "navigator", { value: { onLine: true } })
if (!given.includes("Node.js")) globalThis.document = {}
console.warn = () => {}

/** What becomes of a new connection or request: it "works", "fails" or "hangs". */
let network = "works"
let isNodeUp = true
let refusalMs = 0
let validToken = "first"
let login = () => validToken
let dials = 0
/** The open WebSockets and event streams. */
const connections = new Set()

globalThis.WebSocket = class {
  reader = new parts[1]()
  constructor(url) {
    this.path = url.replace("ws://node", "")
    dials++
    if (network === "hangs") return
    if (network === "fails" || !isNodeUp) return void setTimeout(() => this.onclose({}), refusalMs)
    const [host, port] = address.split(":")
    this.socket = connectTcp({ host, port, noDelay: true }, () => this.onopen())
    this.socket.on("data", (data) => this.onmessage({ data }))
    connections.add(this)
  }
  send(data) {
    const [{ kind, header }] = this.reader.read(data)
    this.hasSubscribed ||= kind === SUBSCRIBE
    if (kind === HELLO && header.token !== validToken) this.refuse()
    else if (connections.has(this)) this.socket.write(data)
  }
  close() {
    connections.delete(this)
    this.socket?.destroy()
  }
  cut = () => this.onclose({})
  refuse = () => this.onmessage({ data: REFUSAL })
}

async function crossNetwork(signal) {
  if (network === "fails") throw new TypeError("Failed to fetch")
  if (network === "hangs") await new Promise((_, reject) => signal?.addEventListener("abort", reject))
}

globalThis.fetch = async (url, { headers, signal }) => {
  await crossNetwork(signal)
  if (!isNodeUp) throw new TypeError("Failed to fetch")
  if (headers.authorization !== `Bearer ${validToken}`)
    return { status: 401, json: async () => ({ error: "bad_token", detail: "expired" }) }
  if (!headers.accept.startsWith("text/")) return { status: 200, json: async () => ({ notifications: [] }) }
  const start = (body) => {
    const cut = () => {
      connections.delete(stream)
      body.error(new TypeError("network error"))
    }
    const stream = { path: "inbox", cut, refuse: cut }
    connections.add(stream)
    signal.addEventListener("abort", cut)
    body.enqueue(Buffer.from(`data: {"id": "${now()}"}\n\nevent: current\ndata: {}\n\n`))
  }
  return { status: 200, body: new ReadableStream({ start }) }
}

async function token() {
  if (!given.includes("cached token")) await crossNetwork()
  return login()
}
const client = await connect("ws://node", { token, timeout: Infinity, closeIdle: given.includes("closeIdle") })

/** Each stream yields one item for each connection. */
async function follow(stream) {
  await stream.next()
  return () => stream.next()
}
async function repeat(call) {
  await call()
  return call
}
/** Each begins to use a feature, and returns a function that resolves when that works again. */
const features = {
  subscription: () => follow(client.subscribe("t")),
  presence: () => follow(client.presence("t")),
  watch: () => follow(client.table("t").watch()),
  inbox: () => follow(client.push.inbox()),
  history: () => repeat(() => client.history("t")),
  count: () => repeat(() => client.count("t")),
  publish: () => repeat(() => client.publish("t", "x")),
  // Only a batch of over 1 KiB is hashed by `crypto.subtle`.
  publishOnce: () => repeat(() => client.publishOnce("line", [["t", "x".repeat(1100)]])),
  notifications: () => repeat(() => client.push.notifications()),
  "unread subscription": async () => {
    await client.subscribe("t").ready()
    return async () => {
      while (![...connections].some((connection) => connection.hasSubscribed)) await sleep(0.1)
    }
  },
}
// Virtual time would not wait for the thread that hashes.
crypto.subtle.digest = async () => new Uint8Array(32).fill(1)

const cutAll = () => [...connections].forEach((connection) => connection.cut())
const refuseAll = () => [...connections].forEach((connection) => connection.refuse())

async function goOffline(how, lateS) {
  network = how
  navigator.onLine = false
  if (how === "hangs") connections.clear()
  else cutAll()
  await sleep(how === "hangs" ? 4 : 24)
  if (!lateS) network = "works"
  navigator.onLine = true
  events.dispatchEvent(new Event("online"))
  await sleep(lateS)
  network = "works"
}
/** Each resolves when the fault is over. */
const faults = {
  offline: () => goOffline("fails", 0),
  "online before the network": () => goOffline("fails", 6),
  "offline without errors": () => goOffline("hangs", 0),
  wake: async () => {
    network = "fails"
    cutAll()
    await sleep(24)
    network = "works"
    client.wake()
  },
  "expired token": async () => {
    validToken = "second"
    refuseAll()
  },
  "restarted node": async () => {
    isNodeUp = false
    cutAll()
    await sleep(1)
    isNodeUp = true
  },
}

const stateText = () => `${client.state.name} ${client.state.cause?.kind}`
const cases = {
  /** The seconds from the end of the fault until the feature works. */
  recover: async (feature, fault) => {
    const resume = await features[feature]()
    await sleep(10)
    const [overAt, resumedAt] = await Promise.all([faults[fault]().then(now), resume().then(now)])
    return resumedAt - overAt
  },
  /** What `useConnection` shows from the start of a page until after a fault, and the names that `onState` gets. */
  "shown states": async (fault) => {
    const { createSession } = await import(new URL("sdk/dist/stores.js", module))
    validToken = tokenOf("anna")
    isNodeUp = fault !== "down at first"
    refusalMs = 300 // later than the render that the token causes
    const [shown, names] = [[], []]
    const onState = ({ name }) => names.push(name)
    const session = createSession((servers, options) => connect(servers, { ...options, onState }), {
      servers: "ws://node",
      user: "anna",
      token: () => sleep(0.2).then(() => validToken),
    })
    const connection = session.connection()
    connection.subscribe(() => {
      const { state, error } = connection.getSnapshot()
      shown.push(error ? `${state} ${error.code}` : state)
    })
    session.presence("t").subscribe(() => {})
    await sleep(2)
    isNodeUp = true
    if (fault === "expired token") refuseAll()
    if (fault === "lost connection") cutAll()
    if (fault === "restarted node") await faults[fault]()
    await sleep(10)
    return [shown.slice(shown.indexOf("connecting")), names]
  },
  "plain HTTP": async () => {
    delete crypto.subtle.digest // the real one takes the place of this file's
    const send = await features.publishOnce()
    Object.defineProperty(crypto, "subtle", { value: undefined })
    await send()
    return "sent"
  },
  "offline dials": async () => {
    const publish = await features.publish()
    await Promise.all([faults.offline(), publish()])
    return dials
  },
  "end session": async (feature, how) => {
    const resume = await features[feature]()
    const logins = {
      revoked: () => "first",
      "signed out": () => Promise.reject(new Error("401 for user 512")),
      down: () => Promise.reject(new Error("GET /v1/token: 503")),
      unreachable: () => Promise.reject(new TypeError("Failed to fetch")),
    }
    login = logins[how]
    await faults["expired token"]()
    const resumed = resume()
    await sleep(10)
    const ended = stateText()
    login = () => validToken
    client.wake()
    await resumed
    return [ended, client.state.cause]
  },
  "sign in again": async () => {
    await features.subscription()
    login = () => Promise.reject(new Error("401"))
    const ended = await client.publish("t", "x", { timeout: 10 }).catch(stateText)
    await sleep(10)
    login = () => validToken
    client.wake()
    await sleep(1)
    return [ended, client.state.name]
  },
  "read late": async () => {
    const messages = client.subscribe("t")
    for (let outage = 0; outage < 3; outage++) {
      await sleep(10)
      cutAll()
    }
    await sleep(10)
    const seqs = [(await messages.next()).value.seq, (await messages.next()).value.seq]
    messages.close()
    return [seqs, connections.size]
  },
  /** The seconds of a minute without any connection, in which Node.js could end. */
  "stay unread": async () => {
    await features["unread subscription"]()
    cutAll()
    await sleep(10.5)
    let closedS = 0
    for (let second = 0; second < 60; second++) {
      await sleep(1)
      if (!connections.size) closedS++
    }
    return closedS
  },
  paused: async () => {
    const resume = await follow(client.subscribe("t", { timeout: 2 }))
    const [, code] = await Promise.all([faults.offline(), resume().catch((error) => error.code)])
    await sleep(60)
    return [code, connections.size]
  },
  idle: async () => {
    for (const begin of Object.values(features)) await begin()
    await sleep(30)
    const paths = [...connections].map((connection) => connection.path)
    await features.publish()
    await features.history()
    return paths.sort()
  },
  "publish after": async (intervals) => {
    await features.publish()
    for (const seconds of JSON.parse(intervals)) await sleep(seconds).then(features.publish)
    return dials
  },
  /** In real time. */
  abandon: async () => {
    await features["unread subscription"]()
    isNodeUp = false
    cutAll()
    return new Promise((resolve) => process.on("beforeExit", () => resolve("ended")))
  },
}
await client.push.notifications() // virtual time would not wait for the import either
console.log(JSON.stringify(await cases[name](...given)))
process.exit()
