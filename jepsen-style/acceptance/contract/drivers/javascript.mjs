// The driver of the JavaScript client. Its argument is tcp, ws, mini, or sse for the manual's page with EventSource.
import { readFileSync } from "node:fs"
import { createInterface } from "node:readline"
import { setTimeout as sleep } from "node:timers/promises"
import { WeChat } from "../../phone.mjs"

const kind = process.argv[2]
const inCheckout = (path) => new URL(`../../../../${path}`, import.meta.url)
const withoutBigint = (key, value) => (typeof value === "bigint" ? `${value}` : value)
const say = (line) => console.log(JSON.stringify(line, withoutBigint))
const firstWord = (text) => text.split(" ")[0]
const described = (error) => ({ code: error.code, message: `${error}`, definite: error.outcome === "definite" })
const reporting = (line, work) =>
  work().then(
    (result) => say({ ...line, result }),
    (error) => say({ ...line, error: described(error) }),
  )
let copies = 0

class Instance {
  constructor(user) {
    this.user = user
  }
  token = () => {
    const token = readFileSync(this.tokenFile, "utf8")
    say({ client: this.user, event: "token" })
    return token
  }
  async show(text) {
    say({ client: this.user, event: "item", text })
    if (text.startsWith("slow")) await sleep(1000)
    if (text.startsWith("hung")) await sleep(3_600_000)
    if (text.startsWith("failing")) throw await sleep(2000, new Error("the bank does not answer"))
  }

  // Each instance has its own copy of the module, as each page has. Otherwise one would end the backoffs of all.
  async connect({ servers, token_file, timeout_s }) {
    const app = kind === "mini" && new WeChat(readFileSync(inCheckout("lanyinglog/web/lanyinglog-mini.js")), servers)
    const library = app ? app.lanyinglog : await import(inCheckout(`lanyinglog/web/lanyinglog.js?${copies++}`))
    this.tokenFile = token_file
    this.notification = library.notification
    this.client = await library.connect(servers, { token: this.token, timeout: timeout_s, platform: app.wx })
  }
  publish = ({ topic, text, options }) => this.client.publish(topic, text, options)
  update = ({ table }) => this.client.table(table).update("count", (row) => `${Number(row?.text ?? 0) + 1}`)
  register = async ({ token }) => (this.phone = await this.client.push.register("console", token))
  report = ({ notification }) => this.client.push.report(notification, "delivered")
  prefer = ({ zone }) => this.client.push.prefer({ zone })
  sign_out = () => this.client.push.unregister(this.phone.device, { secret: this.phone.secret }).finally(this.close)
  update_to = ({ table, text }) => this.client.table(table).update("count", () => text ?? undefined)
  add_members = ({ room, users }) => this.client.rooms.add(room, users)
  set_cap = ({ category, cap }) => this.client.categories.set(category, { cap })
  count = ({ topic, limit }) => this.client.count(topic, { limit })
  set_quiet = ({ category, quiet, zone }) => this.client.categories.set(category, { quiet, zone })
  broadcast_at = ({ audience, text, at }) => this.client.broadcasts.send(audience, text, { at })
  replace_audience = ({ audience, users }) => this.client.audiences.add(audience, users, { replace: true })
  publish_price = ({ topic, price }) => this.client.publish(topic, { lines: [{ price: Number(price) }] })
  delete_message = ({ topic, seq }) => this.client.deleteMessage(topic, seq)
  publish_once = ({ key, topic, text }) => this.once(key, [topic, text])
  notify_once = ({ key, user, text }) => this.once(key, this.notification(user, text))

  async once(key, message) {
    const [{ seq, duplicate }] = await this.client.publishOnce(key, [message])
    return { seq, duplicate }
  }
  async put_if_unchanged({ table, text }) {
    const row = await this.client.table(table).get("count", { linearizable: true })
    await this.client.table(table).put("count", text, { ifSeq: row && row.seq })
  }
  async run_job({ name }) {
    const jobs = this.client.work(name, name)
    await jobs.run(async (job) => {
      jobs.stop()
      await this.transact(jobs, job, name)
      await this.client.publish(`${name}.after`, firstWord(job.text))
    })
    await jobs.leave()
  }
  async subscribe_and_publish({ topic, text }) {
    const messages = this.client.subscribe(topic, { start: "new" })
    await this.client.publish(topic, text)
    for await (const message of messages) return message.text
  }
  transact = (jobs, job, name) =>
    jobs.transaction(job, async (result) => {
      await this.show(firstWord(job.text))
      result.publish(`${name}.done`, firstWord(job.text))
    })

  subscribe({ name, start_seq }) {
    reporting({ client: this.user, event: "ended" }, async () => {
      for await (const message of this.client.subscribe(name, { start: start_seq })) await this.show(message.text)
    })
  }
  work({ name, mode, max_deliver, start_seq }) {
    reporting({ client: this.user, event: "ended" }, async () => {
      const jobs = this.client.work(name, name, { mode, maxDeliver: max_deliver, start: start_seq })
      await jobs.run(async (job) => {
        this.transaction = jobs.transaction(job, async (result) => {
          const fails = new Promise((resolve) => (this.endJob = resolve))
          await this.show(firstWord(job.text))
          if (await fails) throw new Error("the bank does not answer")
          result.publish(`${name}.done`, firstWord(job.text))
        })
        await this.transaction
      })
    })
  }
  async finish() {
    this.endJob(false)
    return (await this.transaction)?.[0].seq
  }
  fail = () => this.endJob(true)

  follow({ role, name, ack_timeout_s }) {
    const { client } = this
    const work = (job) => this.transact(stream, job, name)
    const [open, take] = {
      subscriber: [() => client.subscribe(name), (message) => this.show(firstWord(message.text))],
      worker: [() => client.work(name, name, { ackTimeout: ack_timeout_s }), work],
      watch: [() => client.table(name).watch("", { onReset() {} }), (row) => this.show(row.key)],
      presence: [() => client.presence(name), (change) => this.show(change.user)],
      inbox: [() => client.push.inbox(), (entry) => this.show(entry.title).then(entry.confirm)],
    }[role]
    const stream = open()
    this.stop = () => (role === "worker" ? stream.stop() : stream.return())
    reporting({ client: this.user, event: "ended" }, async () => {
      for await (const item of stream) await take(item)
      if (role === "worker") await stream.leave()
    })
  }
  close = () => this.client.close()
}

/** Runs the program of docs/http-api.md. It has one address, so without a proxy it is given the next one each time. */
class Page extends Instance {
  connect({ servers, token_file }) {
    Object.assign(this, { servers, tokenFile: token_file })
  }
  follow({ name }) {
    const [, program] = /### In a browser.*?```js\n(.*?)```/s.exec(readFileSync(inCheckout("docs/http-api.md"), "utf8"))
    const { servers } = this
    let opened = 0
    const globals = {
      EventSource: function (path) {
        return new EventSource(servers[opened++ % servers.length] + path.replace("=a&", `=${name}&`))
      },
      show: (message) => this.show(firstWord(message.payload)),
      newToken: this.token,
    }
    const start = `position = "0"; follow(newToken()); return () => (source.close(), clearTimeout(watchdog))`
    this.close = new Function(...Object.keys(globals), program + start)(...Object.values(globals))
  }
}

const each = (names, why) => Object.fromEntries(names.split(" ").map((name) => [name, why]))
const behindNginx = {
  "later_calls+nginx": "nginx has no health checks, and takes any node for a new WebSocket",
}
const lacks = {
  ws: behindNginx,
  mini: behindNginx,
  tcp: each(
    "inbox device kept_rules zoneless_broadcast zoneless_quiet empty_audience text_for_list",
    "the calls for push use HTTP, and so need a ws:// address",
  ),
  sse: each(
    "publisher table device worker watch presence inbox later_calls close stop restore exact_count own_message" +
      " start_beyond_end",
    "the manual's page with EventSource only subscribes, at one address, and leaves the rest to its reader",
  ),
}
const transport = kind === "tcp" ? "tcp" : "http"
lacks[kind].reused_timer_key = "only Python can name a delayed message"
lacks[kind].zoneless_timer = "publishLater takes only a Date, which is never ambiguous"
lacks[kind].failed_block = "only Python has a publisher's block"
say({ version: 6, transport, tokens: true, keeps_token: kind === "sse", pipelines: true, lacks: lacks[kind] })
const instances = new Map()
for await (const text of createInterface(process.stdin)) {
  const line = JSON.parse(text)
  if (!instances.has(line.client)) instances.set(line.client, new (kind === "sse" ? Page : Instance)(line.client))
  reporting({ id: line.id }, async () => instances.get(line.client)[line.op](line))
}
process.exit()
