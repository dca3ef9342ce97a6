/** `lanyinglog/stores`: chat, presence, tables and the inbox for any framework. It imports only the client's types. */
export { createSession } from "./session.js";
export type { ConnectionSnapshot, TokenSource } from "./connection.js";
export type { StoreError } from "./errors.js";
export type { InboxSnapshot } from "./inbox.js";
export type { Line, LineStatus } from "./line.js";
export type { PresenceSnapshot } from "./presence.js";
export type { RoomSnapshot } from "./room.js";
export type { LineStorage } from "./saved_lines.js";
export type { Session, SessionOptions } from "./session.js";
export type { Store } from "./store.js";
export type { TableSnapshot } from "./table.js";
