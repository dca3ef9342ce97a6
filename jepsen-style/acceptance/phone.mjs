// @ts-check
// Stand-ins for a phone and for WeChat, on real sockets. No phone and no real WeChat is involved.
import assert from "node:assert/strict"
import { isArrayBuffer } from "node:util/types"
import { createContext, runInContext } from "node:vm"

/** An app's timers and network. In the background no timer fires, and sockets and requests die without an event. */
export class Phone {
  /** How far the wall clock is ahead of this machine's. */
  aheadMs = 0
  isHidden = false
  sockets = new Set()
  socketsPeak = 0
  /** Of all sockets so far. */
  urls = []
  #requests = new Set()
  #timers = new Map()
  #lastTimer = 0

  startTimer(work, ms, repeats) {
    const id = ++this.#lastTimer
    const fire = () => {
      if (this.isHidden) return
      if (!repeats) this.stopTimer(id)
      work()
    }
    this.#timers.set(id, { fire, handle: setInterval(fire, ms) })
    return id
  }
  stopTimer(id) {
    clearInterval(this.#timers.get(id)?.handle)
    this.#timers.delete(id)
  }

  /** `tell` gets the events open, message and close. */
  connect(url, protocols, tell) {
    const real = Object.assign(new WebSocket(url, protocols), { binaryType: "arraybuffer" })
    const end = () => this.sockets.delete(socket) && tell("close")
    const socket = {
      send: (data) => real.readyState === WebSocket.OPEN && real.send(data),
      cut() {
        real.onmessage = real.onerror = real.onclose = null
        real.onopen = () => real.close()
        if (real.readyState === WebSocket.OPEN) real.close()
        else if (real.readyState === WebSocket.CONNECTING) setTimeout(end)
      },
      close() {
        socket.cut()
        setTimeout(end, 5) // it still counts for a moment
      },
    }
    real.onopen = () => tell("open")
    real.onmessage = ({ data }) => tell("message", data)
    real.onerror = real.onclose = end
    this.urls.push(url)
    this.socketsPeak = Math.max(this.socketsPeak, this.sockets.add(socket).size)
    if (this.isHidden) socket.cut()
    return socket
  }

  /** `tell` gets the status and the whole text, or nothing after a failure. */
  request(url, init, tell) {
    const request = new AbortController()
    this.#requests.add(request)
    fetch(url, { ...init, signal: request.signal })
      .then(async (response) => [response.status, await response.text()])
      .catch(() => [])
      .then((result) => this.#requests.delete(request) && tell(...result))
    return request
  }

  hide() {
    this.isHidden = true
    for (const socket of this.sockets) socket.cut()
    this.#requests.clear()
  }
  /** All timers are overdue. */
  show() {
    this.isHidden = false
    for (const id of [...this.#timers.keys()]) this.#timers.get(id)?.fire()
  }
}

/** A mistake ends the process, because the client would catch an exception and retry. */
function demand(isTrue, rule) {
  if (!isTrue) process.nextTick(() => assert.fail(rule))
}

const POOR_ENGINE = `
  for (const type of [Array, String, Object.getPrototypeOf(Uint8Array)]) delete type.prototype.at
  delete String.prototype.replaceAll, delete Promise.allSettled, delete Object.hasOwn, delete Array.prototype.findLast
  delete this.Intl, delete this.WeakRef, delete this.globalThis
  Math.random = () => 0.5`

/** A mini program: an empty context with timers, and a strict `wx` that reaches only the hosts of `servers`. */
export class WeChat extends Phone {
  storage = new Map()
  onShow = []
  onNetwork = []

  /** `source` is lanyinglog-mini.js. The code `before` runs first. */
  constructor(source, servers, before = "") {
    super()
    this.hosts = servers.map((server) => new URL(server).host)
    const globals = {
      wx: this.wx,
      module: {},
      console: { warn: console.warn },
      setTimeout: (work, ms) => this.startTimer(work, ms, false),
      setInterval: (work, ms) => this.startTimer(work, ms, true),
      clearTimeout: (id) => this.stopTimer(id),
      clearInterval: (id) => this.stopTimer(id),
    }
    this.context = createContext(globals, { codeGeneration: { strings: false, wasm: false } })
    this.run("Date").now = () => Date.now() + this.aheadMs
    this.run(`${POOR_ENGINE}\n${before}`)
    this.lanyinglog = this.run(`(function () {${source}\n})(), module.exports`)
  }
  run = (code) => runInContext(code, this.context)

  show() {
    super.show()
    for (const listener of this.onShow) listener({})
  }

  /** @type {Partial<WechatMiniprogram.Wx>} */
  wx = {
    connectSocket: ({ url, protocols, timeout, fail }) => {
      demand(this.hosts.includes(new URL(url).host), `${url} is not a registered domain`)
      demand(fail, "without a callback, uni-app returns a promise")
      demand(this.sockets.size < 4, "the fifth socket is the app's")
      const on = {}
      let isOpen = false
      const socket = this.connect(url, protocols, (event, data) => {
        isOpen = event !== "close"
        on[event]?.({ data, code: 1006, reason: "" })
      })
      setTimeout(() => isOpen || socket.close(), timeout).unref()
      const notOpen = { errMsg: "fail SocketTask.readyState is not OPEN" }
      return {
        send({ data, fail }) {
          demand(isArrayBuffer(data), "send takes an ArrayBuffer")
          isOpen ? socket.send(new Uint8Array(/** @type {ArrayBuffer} */ (data))) : fail?.(notOpen)
        },
        close: ({ fail }) => (isOpen ? socket.close() : fail?.(notOpen)),
        onOpen: (listener) => (on.open = listener),
        onMessage: (listener) => (on.message = listener),
        onClose: (listener) => (on.close = listener),
        onError() {},
      }
    },
    request: ({ url, method, header, data, dataType = "json", success, fail }) => {
      demand(this.hosts.includes(new URL(url).host), `${url} is not a registered domain`)
      demand(/^(GET|POST|PUT|DELETE)$/.test(method), `there is no method ${method}`)
      const request = this.request(url, { method, headers: header, body: data }, (statusCode, text) => {
        /** @type {any} */
        const result = statusCode
          ? { statusCode, data: dataType === "json" ? JSON.parse(text) : text }
          : { errMsg: "request:fail" }
        statusCode ? success(result) : fail(result)
      })
      return /** @type {WechatMiniprogram.RequestTask} */ ({ abort: () => request.abort() })
    },
    getStorageSync: (key) => this.storage.get(key) ?? "",
    setStorageSync: (key, value) => void this.storage.set(key, value),
    onAppShow: (listener) => void this.onShow.push(listener),
    onNetworkStatusChange: (listener) => void this.onNetwork.push(listener),
  }
}
