/** The stores of one user, which share a client. Making a session or a store has no effect until it has a listener. */
import type { Client, ConnectOptions } from "../client.js";
import { type ConnectionSnapshot, type TokenSource } from "./connection.js";
import { type InboxSnapshot } from "./inbox.js";
import { type PresenceSnapshot } from "./presence.js";
import { type RoomSnapshot } from "./room.js";
import type { LineStorage } from "./saved_lines.js";
import { type Store } from "./store.js";
import { type TableSnapshot } from "./table.js";
export interface SessionOptions {
    /** The addresses of the cluster, as for `connect`. */
    servers?: string | string[];
    /** The `sub` of the tokens. The page names it, so that lines can be queued while no token can be fetched. */
    user: string;
    token: TokenSource;
    /** Keeps unsent lines across reloads, such as `localStorage`. */
    storage?: LineStorage;
    /** In a mini program: `wx` or `uni`. */
    platform?: ConnectOptions["platform"];
}
/**
 * Makes the stores of one user. With `null` for its filter or name, a store stays empty, and neither connects nor
 * loads.
 */
export interface Session {
    connection(): Store<ConnectionSnapshot>;
    /** Returns the store of a room's lines. `filter` is like `room.7b.chat.*`, and its `*` stands for the author. */
    room(filter: string | null): Store<RoomSnapshot>;
    presence(filter: string | null): Store<PresenceSnapshot>;
    table(name: string | null, prefix?: string): Store<TableSnapshot>;
    inbox(): Store<InboxSnapshot>;
}
type Connect = (servers: SessionOptions["servers"], options: ConnectOptions) => Promise<Client>;
/**
 * Creates a user's session, with the `connect` of either build of the client. The client is open while any of the
 * stores has a listener.
 */
export declare function createSession(connect: Connect, options: SessionOptions): Session;
export {};
