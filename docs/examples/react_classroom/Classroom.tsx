import { type SyntheticEvent, useEffect, useState } from "react"
import { roomTopic } from "lanyinglog"
import { LanyingProvider, useConnection, useInbox, usePresence, useRoom, useTable } from "lanyinglog/react"

const servers = ["ws://127.0.0.1:7620", "ws://127.0.0.1:7621", "ws://127.0.0.1:7622"]

async function fetchToken() {
  const response = await fetch("/api/token")
  if (response.status === 401) return null // signed out
  if (!response.ok) throw new Error(`no token: ${response.status}`)
  return response.text()
}

export function Classroom({ user, room }: { user: string; room: string }) {
  return (
    <LanyingProvider servers={servers} user={user} token={fetchToken} storage={localStorage}>
      <Room key={room} user={user} room={room} />
    </LanyingProvider>
  )
}

/** The user's role in `room`. The cluster enforces it, and the page only hides the buttons that it would refuse. */
function useRole(room: string) {
  const { client, state } = useConnection()
  const [role, setRole] = useState<string>()
  useEffect(() => {
    if (state !== "connected") return
    client?.rooms.of().then((roles) => setRole(roles.get(room)), console.warn) // it asks again after an outage
  }, [client, state, room])
  return role
}

function Room({ user, room }: { user: string; room: string }) {
  const filter = roomTopic("room.{room}.chat.*", room)
  const connection = useConnection()
  const chat = useRoom(filter)
  const online = usePresence(filter)
  const homework = useTable("homework", roomTopic("{room}.", room))
  const inbox = useInbox()
  const error = connection.error ?? chat.error ?? online.error ?? homework.error ?? inbox.error
  const isTeacher = useRole(room) === "teacher"

  function retry() {
    connection.client?.wake()
    for (const part of [chat, online, homework, inbox]) if (part.error) part.retry()
  }

  function send(event: SyntheticEvent<HTMLFormElement>) {
    event.preventDefault()
    if (chat.send(event.currentTarget.line.value)) event.currentTarget.reset()
  }

  return (
    <main>
      <header>
        <h1>Class {room}</h1>
        <output>
          {user} is {connection.state}
        </output>
      </header>
      {error && (
        <p role="alert">
          {error.message} <button onClick={retry}>Try again</button>
        </p>
      )}
      <details>
        <summary>Notifications ({inbox.unread})</summary>
        {inbox.notifications.map(({ id, title, read }) => (
          <p key={id} className={read ? "read" : ""}>
            {title}
          </p>
        ))}
        <button onClick={inbox.markAllRead}>Mark all as read</button>
      </details>
      <p>Online: {online.users.join(", ")}</p>
      <p>Homework: {homework.rows.map((row) => row.text).join(", ")}</p>
      <section>
        <div>
          {chat.hasOlder && <button onClick={chat.loadOlder}>Load older</button>}
          <ol>
            {chat.lines.map(({ key, author, text, status, isRemoving, error }) => (
              <li key={key} className={status} title={error?.message}>
                <span>
                  <b>{author}</b> {text} {status !== "sent" && <i>({status})</i>}
                </span>
                {["failed", "unknown"].includes(status) && <button onClick={() => chat.discard(key)}>Discard</button>}
                {status === "sent" && (author === user || isTeacher) && (
                  <button disabled={isRemoving} onClick={() => chat.remove(key)}>
                    {author === user ? "Recall" : "Remove"}
                  </button>
                )}
              </li>
            ))}
          </ol>
        </div>
      </section>
      {chat.unread > 0 && <button onClick={chat.markRead}>{chat.unread} unread</button>}
      <form onSubmit={send}>
        <input name="line" aria-label="Your line" autoComplete="off" required />
        <button>Send</button>
      </form>
    </main>
  )
}
