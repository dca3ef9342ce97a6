// A storage and a cluster in memory, with the calls that the stores use.

export const failure = (code, outcome = "definite") => Object.assign(new Error(code), { code, outcome })
export const never = () => new Promise(() => {})
export const tokenOf = (sub) => `head.${Buffer.from(JSON.stringify({ sub })).toString("base64url")}.signature`

export class MemoryStorage {
  items = new Map()
  itemsMax = Infinity
  get length() {
    this.listed = [...this.items.keys()]
    return this.listed.length
  }
  key = (index) => this.listed[index]
  getItem = (key) => this.items.get(key) ?? null
  removeItem = (key) => this.items.delete(key)
  setItem(key, value) {
    const grows = value.length > (this.items.get(key)?.length ?? 0)
    if (grows && this.items.size >= this.itemsMax) throw new Error("the quota is exceeded")
    this.items.set(key, value)
  }
}

/** Yields what is pushed, and throws the errors among it. */
class Feed {
  items = []
  isClosed = false
  wake = () => {}
  push(item) {
    this.items.push(item)
    this.wake()
  }
  close() {
    this.isClosed = true
    this.wake()
  }
  async *[Symbol.asyncIterator]() {
    for (let at = 0; !this.isClosed;) {
      if (at === this.items.length) await new Promise((resolve) => (this.wake = resolve))
      else if (this.items[at] instanceof Error) throw this.items[at]
      else yield this.items[at++]
    }
  }
  async *batches() {
    for await (const item of this) yield [item]
  }
}

const matches = (filters, { topic, isDeleted }) =>
  !isDeleted && [filters].flat().some((filter) => topic === filter || topic.replace(/[^.]+$/, "*") === filter)

export class MemoryCluster {
  messages = []
  names = new Map()
  rows = new Map()
  /** The keys of the rows that watches have begun with. */
  loadedKeys = []
  notifications = []
  clients = []
  calls = 0
  isOffline = false
  /** While this is false, subscriptions get no new messages. */
  echoes = true
  /** Each takes the place of one publish, and gets a function that stores its message. */
  faults = []
  mayUpdate = true
  mayDelete = true
  log = "main"
  /** If it is set, a page of history waits for it after it has been read. */
  slowHistory = null
  #feeds = []

  get texts() {
    return this.messages.map(({ text }) => text)
  }
  feeds(kind) {
    return this.#feeds.filter((feed) => !feed.isClosed && (!kind || feed.kind === kind))
  }
  #open(kind, fields) {
    this.#feeds.push(Object.assign(new Feed(), { kind }, fields))
    return this.#feeds.at(-1)
  }

  append(topic, text, headers = {}) {
    const seq = this.messages.length + 1
    const message = { log: this.log, topic, text, headers, seq, timestamp: BigInt(seq), time: new Date(Date.now()) }
    this.messages.push(message)
    if (this.echoes) this.echo(message)
    return message
  }
  delete(topic, seq) {
    const message = this.messages[seq - 1]
    if (message.topic === topic) message.isDeleted = true
    return this.append(`$sys.deleted.${topic}`, `${seq}`)
  }
  echo(message) {
    for (const feed of this.feeds("room")) if (matches(feed.filter, message)) feed.push(message)
  }
  put(key, text) {
    const row = { key, text, deleted: !text }
    if (text) this.rows.set(key, row)
    else this.rows.delete(key)
    for (const feed of this.feeds("table")) if (key.startsWith(feed.prefix)) feed.push(row)
  }

  connect = async (_servers, { token }) => {
    const reach = async () => {
      this.calls++
      const hasToken = await token().catch(() => false)
      if (this.isOffline || !hasToken) throw failure("unavailable")
    }
    const client = {
      token,
      state: { name: "connected", cause: null },
      onState() {},
      onAttempts() {},
      wake() {},
      close: () => (client.state = { name: "closed", cause: null }),
      publishOnce: async (name, [[topic, text, { headers }]]) => {
        await reach()
        const store = () => {
          if (!this.names.has(name)) this.names.set(name, this.append(topic, text, headers))
          return [this.names.get(name)]
        }
        return (this.faults.shift() ?? store)(store)
      },
      deleteMessage: async (topic, seq) => {
        await reach()
        if (!this.mayDelete) throw failure("forbidden")
        return this.delete(topic, seq)
      },
      history: async (filter, { limit, before }) => {
        await reach()
        const older = this.messages.filter((message) => message.seq < (before ?? Infinity) && matches(filter, message))
        const messages = older.slice(-limit)
        const next = `${this.log}:${this.messages.length + 1}@3f2a91c0`
        await this.slowHistory
        return { messages, more: older.length > limit, before: messages[0]?.seq, next }
      },
      subscribe: (filter, { start }) => {
        const items = this.messages.slice(parseInt(start.split(":")[1]) - 1).filter((message) => matches(filter, message))
        return this.#open("room", { filter, items })
      },
      presence: () => this.#open("presence", { users: new Set(), count: 0 }),
      table: () => ({
        watch: (prefix, { [Symbol.for("exactKey")]: isExact }) => {
          const isWanted = ({ key }) => (isExact ? key === prefix : key.startsWith(prefix))
          const current = [...this.rows.values()].filter(isWanted)
          this.loadedKeys.push(...current.map(({ key }) => key))
          return this.#open("table", { prefix, current: () => current })
        },
        update: async (key, change) => {
          await reach()
          if (!this.mayUpdate) throw failure("forbidden")
          this.put(key, change(this.rows.get(key)))
        },
      }),
      push: {
        inbox: (options) => this.#open("inbox", options),
        notifications: async () => this.notifications,
      },
    }
    this.clients.push(client)
    return client
  }
}
