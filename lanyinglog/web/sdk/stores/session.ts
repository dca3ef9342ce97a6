/** The stores of one user, which share a client. Making a session or a store has no effect until it has a listener. */
import type { Client, ConnectOptions } from "../client.js"
import { type ConnectionSnapshot, ConnectionStore, type TokenSource } from "./connection.js"
import { storeError } from "./errors.js"
import { type InboxSnapshot, InboxStore } from "./inbox.js"
import { Outbox } from "./outbox.js"
import { type PresenceSnapshot, PresenceStore } from "./presence.js"
import { ReadMarks } from "./read_marks.js"
import { Removals } from "./removals.js"
import { type RoomSnapshot, RoomStore } from "./room.js"
import type { LineStorage } from "./saved_lines.js"
import type { Scope } from "./scope.js"
import { type LazyStore, type Store, constantStore } from "./store.js"
import { type TableSnapshot, TableStore } from "./table.js"
import { roomOfFilter } from "./users.js"

export interface SessionOptions {
  /** The addresses of the cluster, as for `connect`. */
  servers?: string | string[]
  /** The `sub` of the tokens. The page names it, so that lines can be queued while no token can be fetched. */
  user: string
  token: TokenSource
  /** Keeps unsent lines across reloads, such as `localStorage`. */
  storage?: LineStorage
  /** In a mini program: `wx` or `uni`. */
  platform?: ConnectOptions["platform"]
}

/**
 * Makes the stores of one user. With `null` for its filter or name, a store stays empty, and neither connects nor
 * loads.
 */
export interface Session {
  connection(): Store<ConnectionSnapshot>
  /** Returns the store of a room's lines. `filter` is like `room.7b.chat.*`, and its `*` stands for the author. */
  room(filter: string | null): Store<RoomSnapshot>
  presence(filter: string | null): Store<PresenceSnapshot>
  table(name: string | null, prefix?: string): Store<TableSnapshot>
  inbox(): Store<InboxSnapshot>
}

type Connect = (servers: SessionOptions["servers"], options: ConnectOptions) => Promise<Client>

const doNothing = () => {}
const NO_FEED = { error: null, retry: doNothing }
const NO_ROOM = constantStore<RoomSnapshot>({
  ...NO_FEED,
  lines: [],
  isLoaded: false,
  hasOlder: false,
  unread: 0,
  send: () => false,
  discard: doNothing,
  remove: doNothing,
  loadOlder: doNothing,
  markRead: doNothing,
})
const NO_PRESENCE = constantStore<PresenceSnapshot>({ ...NO_FEED, users: [], count: 0 })
const NO_TABLE = constantStore<TableSnapshot>({ ...NO_FEED, rows: [], isLoaded: false })

/**
 * Creates a user's session, with the `connect` of either build of the client. The client is open while any of the
 * stores has a listener.
 */
export function createSession(connect: Connect, options: SessionOptions): Session {
  const { servers, user, token, storage, platform, ...others } = options
  const [unknown] = Object.keys(others)
  if (unknown)
    throw storeError("bad_request", `unknown option ${unknown}: a session has servers, user, token, storage, platform`)
  if (!user || typeof user !== "string") throw storeError("bad_request", "user must be the name of the signed-in user")
  if (typeof token !== "function") throw storeError("bad_request", "token must be a function that returns a token")
  if (storage && typeof storage.key !== "function")
    throw storeError("bad_request", "storage must be like localStorage: synchronous, and with key and length")

  const outbox = new Outbox(user, storage)
  const connection = new ConnectionStore(
    user,
    fetchToken,
    (token) => connect(servers, { token, platform, closeIdle: true }),
    onClient,
  )
  const marks = new ReadMarks(connection, user)
  const removals = new Map<string, Removals>()
  const stores = new Map<string, Store<unknown>>()

  function fetchToken(): ReturnType<TokenSource> {
    // A call of the client can't be cancelled. Without a token it gets no connection, and times out.
    if (outbox.hasOverdueAttempt) throw storeError("unavailable", "waiting for an old attempt to send a line to end")
    return token()
  }

  function onClient(client: Client, scope: Scope): void {
    outbox.start(client, scope)
    marks.saving = { client, scope }
  }

  function makeRoom(room: string): RoomStore {
    if (!removals.has(room)) removals.set(room, new Removals(connection))
    return new RoomStore(connection, room, outbox, marks, removals.get(room)!)
  }

  function shared<Snapshot>(name: string, make: () => LazyStore<Snapshot>): Store<Snapshot> {
    if (!stores.has(name)) {
      const store = make()
      store.onStop = () => {
        if (stores.get(name) === store) stores.delete(name)
      }
      stores.set(name, store)
    }
    return stores.get(name) as Store<Snapshot>
  }

  return {
    connection: () => connection,
    room: (filter) => {
      if (filter === null) return NO_ROOM
      return shared(`room ${filter}`, () => makeRoom(roomOfFilter(filter)))
    },
    presence: (filter) => {
      if (filter === null) return NO_PRESENCE
      return shared(`presence ${filter}`, () => new PresenceStore(connection, filter))
    },
    table: (name, prefix = "") => {
      if (name === null) return NO_TABLE
      return shared(`table ${name} ${prefix}`, () => new TableStore(connection, name, prefix))
    },
    inbox: () => shared("inbox", () => new InboxStore(connection)),
  }
}
