/** A session's queues of unsent lines. They are sent while it has a client, whether or not their rooms are shown. */
import type { Client } from "../client.js";
import { type LineStorage } from "./saved_lines.js";
import type { Scope } from "./scope.js";
import { SendQueue } from "./send_queue.js";
export declare class Outbox {
    private readonly _user;
    private readonly _storage;
    private readonly _queues;
    private readonly _senders;
    private _sending;
    constructor(_user: string, _storage: LineStorage | undefined);
    get hasOverdueAttempt(): boolean;
    queueOf(room: string): SendQueue;
    /** Sends what waits for `room`, here or in the storage. */
    drain(room: string): void;
    start(client: Client, scope: Scope): void;
    private readonly _onOtherTab;
    private _savedRooms;
    private _senderOf;
}
