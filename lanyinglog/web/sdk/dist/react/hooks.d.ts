import type { ConnectionSnapshot, InboxSnapshot, PresenceSnapshot, RoomSnapshot } from "../stores/index.js";
import type { TableSnapshot } from "../stores/index.js";
/** The state of the connection, and the client for all other calls. */
export declare function useConnection(): ConnectionSnapshot;
/** A room's lines. `filter` is like `room.7b.chat.*`, and its `*` stands for the author. `null` skips the hook. */
export declare function useRoom(filter: string | null): RoomSnapshot;
/** The users who subscribe to `filter`, as `useRoom` does. `null` skips the hook. */
export declare function usePresence(filter: string | null): PresenceSnapshot;
/** The current rows of the table `name` whose keys begin with `prefix`. A `name` of `null` skips the hook. */
export declare function useTable(name: string | null, prefix?: string): TableSnapshot;
/** The user's notifications, read and unread. */
export declare function useInbox(): InboxSnapshot;
