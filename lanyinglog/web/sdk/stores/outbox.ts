/** A session's queues of unsent lines. They are sent while it has a client, whether or not their rooms are shown. */
import type { Client } from "../client.js"
import { type LineStorage, SavedLines, keysOf, roomsOfKeys } from "./saved_lines.js"
import type { Scope } from "./scope.js"
import { SendQueue } from "./send_queue.js"
import { Sender } from "./sender.js"

type StorageListening = (type: "storage", listener: (event: { key: string | null }) => void) => void
declare const window: { addEventListener?: StorageListening; removeEventListener?: StorageListening } | undefined

export class Outbox {
  private readonly _queues = new Map<string, SendQueue>()
  private readonly _senders = new Map<string, Sender>()
  private _sending: { client: Client; scope: Scope } | undefined

  constructor(
    private readonly _user: string,
    private readonly _storage: LineStorage | undefined,
  ) {}

  get hasOverdueAttempt(): boolean {
    return [...this._senders.values()].some((sender) => sender.isOverdue)
  }

  queueOf(room: string): SendQueue {
    if (!this._queues.has(room)) {
      const saved = this._storage && new SavedLines(this._storage, this._user, room)
      this._queues.set(room, new SendQueue(this._user, room, saved))
    }
    return this._queues.get(room)!
  }

  /** Sends what waits for `room`, here or in the storage. */
  drain(room: string): void {
    this.queueOf(room).sync()
    void this._senderOf(room)?.drain()
  }

  start(client: Client, scope: Scope): void {
    this._sending = { client, scope }
    scope.onEnd(() => {
      this._sending = undefined
      this._senders.clear()
    })
    for (const room of new Set([...this._queues.keys(), ...this._savedRooms()])) this.drain(room)
    if (this._storage && typeof window !== "undefined") {
      window?.addEventListener?.("storage", this._onOtherTab)
      scope.onEnd(() => window?.removeEventListener?.("storage", this._onOtherTab))
    }
  }

  private readonly _onOtherTab = ({ key }: { key: string | null }): void => {
    for (const room of roomsOfKeys([key ?? ""], this._user)) {
      this.queueOf(room).sync()
      void this._senderOf(room)?.drainAfterOtherTab()
    }
  }

  private _savedRooms(): Iterable<string> {
    if (!this._storage) return []
    try {
      return roomsOfKeys(keysOf(this._storage), this._user)
    } catch {
      return [] // each room's queue meets the same error, and shows it
    }
  }

  private _senderOf(room: string): Sender | undefined {
    if (this._sending && !this._senders.has(room))
      this._senders.set(room, new Sender(this.queueOf(room), this._sending.client, this._sending.scope))
    return this._senders.get(room)
  }
}
