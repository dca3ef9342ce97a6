// Renders the hooks on a server, hydrates them and changes the user. It runs in a project that has React and happy-dom.
import { deepEqual, equal, match } from "node:assert/strict"
import { Window } from "happy-dom"
import { LanyingProvider, useConnection, useInbox, usePresence, useRoom, useTable } from "lanyinglog/react"
import { StrictMode, createElement, useEffect, useState, version } from "react"
import { renderToString } from "react-dom/server"
import { MemoryStorage } from "./twins.mjs"

const storage = new MemoryStorage()
const complaints = []
const frames = []
const askedProps = []
let committed
console.error = (...words) => complaints.push(words)

function Page({ user }) {
  const [firstUser] = useState(user)
  const { state, client } = useConnection()
  const room = useRoom("chat.*")
  const sizes = [usePresence("chat.*").count, useTable("prices").rows.length, useInbox().unread]
  deepEqual([useRoom(null).lines, usePresence(null).users, useTable(null).rows], [[], [], []])
  const frame = { user, firstUser, client, room, texts: room.lines.map((line) => line.text).join() }
  frames.push(frame)
  useEffect(() => void (committed = frame))
  return createElement("p", null, `${state} ${sizes} [${frame.texts}]`)
}

/** All props are new objects. Without a token the client never dials its address. */
function app(user, label) {
  const token = () => {
    askedProps.push(label)
    return null
  }
  const props = { servers: [process.argv[2]], user, token, storage: new Proxy(storage, {}) }
  return createElement(StrictMode, null, createElement(LanyingProvider, props, createElement(Page, { user })))
}

async function until(holds) {
  while (!holds()) await new Promise((resolve) => setTimeout(resolve, 10))
}

storage.setItem("lanyinglog:line anna chat name", JSON.stringify({ text: "saved", order: 1, typedAtMs: Date.now() }))
const html = renderToString(app("anna", "server"))
equal(html, "<p>connecting 0,0,0 []</p>")

globalThis.window = new Window()
globalThis.document = window.document
globalThis.navigator ??= window.navigator
const { hydrateRoot } = await import("react-dom/client")
const container = Object.assign(document.createElement("div"), { innerHTML: html })
const root = hydrateRoot(container, app("anna", "first"), { onRecoverableError: console.error })
await until(() => container.textContent === "unauthorized 0,0,0 [saved]" && committed?.client)
const { client, room } = committed

root.render(app("anna", "second"))
await until(() => askedProps.includes("second"))
equal(committed.client, client)
equal(committed.room.send, room.send)

root.render(app("ben", "third"))
await until(() => committed.user === "ben" && committed.client && client.state.name === "closed")
for (const frame of frames.filter(({ user }) => user === "ben"))
  deepEqual([frame.firstUser, frame.texts, frame.client === client], ["ben", "", false])

root.unmount()
await until(() => committed.client.state.name === "closed")
match(askedProps[0], /first/)
deepEqual(complaints, [])
console.log(version)
