/** One hook for each store of the provider's session. */
import { useContext, useMemo, useSyncExternalStore } from "react"
import type { ConnectionSnapshot, InboxSnapshot, PresenceSnapshot, RoomSnapshot } from "../stores/index.js"
import type { Session, Store, TableSnapshot } from "../stores/index.js"
import { SessionContext } from "./provider.js"

function useStore<Snapshot>(select: (session: Session) => Store<Snapshot>, names: (string | null)[]): Snapshot {
  const session = useContext(SessionContext)
  if (!session) throw new Error("the hooks of lanyinglog need a <LanyingProvider> above them")
  const store = useMemo(() => select(session), [session, ...names])
  return useSyncExternalStore(store.subscribe, store.getSnapshot, store.getServerSnapshot)
}

/** The state of the connection, and the client for all other calls. */
export function useConnection(): ConnectionSnapshot {
  return useStore((session) => session.connection(), [])
}

/** A room's lines. `filter` is like `room.7b.chat.*`, and its `*` stands for the author. `null` skips the hook. */
export function useRoom(filter: string | null): RoomSnapshot {
  return useStore((session) => session.room(filter), [filter])
}

/** The users who subscribe to `filter`, as `useRoom` does. `null` skips the hook. */
export function usePresence(filter: string | null): PresenceSnapshot {
  return useStore((session) => session.presence(filter), [filter])
}

/** The current rows of the table `name` whose keys begin with `prefix`. A `name` of `null` skips the hook. */
export function useTable(name: string | null, prefix = ""): TableSnapshot {
  return useStore((session) => session.table(name, prefix), [name, prefix])
}

/** The user's notifications, read and unread. */
export function useInbox(): InboxSnapshot {
  return useStore((session) => session.inbox(), [])
}
