/** Collects the messages, changes and conditions of a batch or a transaction while the program's function runs. */
import { type Draft, type MessageOptions, type Payload } from "./batch.js";
import { type Condition } from "./conditions.js";
import type { Job } from "./consumer/job.js";
import { type NotifyOptions } from "./push/notification.js";
import { type ReplyOptions } from "./replies.js";
import { type RoleOptions, type Users } from "./rooms.js";
import { type PutOptions } from "./rows.js";
interface AtomicWrite {
    put(table: string, key: string, value: Payload, options?: PutOptions): void;
    /**
     * Has the leader add `by`, or 1, to the whole number in a row. A missing row counts as 0. If the sum would be below
     * `min`, nothing is stored, and the call throws `Conflict`.
     */
    increment(table: string, key: string, by?: number | bigint, options?: {
        min?: number | bigint;
    }): void;
    delete(table: string, key: string): void;
    /** Adds what `client.deleteMessage` does. If that message has another topic, nothing is stored. */
    deleteMessage(topic: string, seq: number): void;
    notify(user: string, title: string, options?: NotifyOptions): void;
    /** Adds what `client.withdraw` does. */
    withdraw(user: string, id: string): void;
    /**
     * Makes `users` members, with two messages for each. Without a role, each adds the condition that the user is no
     * member yet, so that no role is lost. The role `""` makes plain members in any case.
     */
    addToRoom(room: string, users: Users, options?: RoleOptions): void;
    /** Adds what `rooms.remove` does, as two messages for each user. They get no later message of this batch. */
    removeFromRoom(room: string, users: Users): void;
    /** Stores all of it only if that row still has `seq`. With 0, only if the row does not exist. */
    requireRow(table: string, key: string, seq: number): void;
    /** Stores all of it only if no message after `seq` matches `filter`. */
    requireLastSeq(filter: string, seq: number): void;
}
/** Collects what a batch stores, and its conditions. */
export interface Batch extends AtomicWrite {
    add(topic: string, payload: Payload, options?: MessageOptions): void;
}
/** Collects what a transaction stores, and its conditions. */
export interface Transaction extends AtomicWrite {
    publish(topic: string, payload: Payload, options?: MessageOptions): void;
    /** Replies to a request, exactly once. */
    reply(request: Job, payload: Payload, options?: ReplyOptions): void;
}
/** Calls `make`, and returns what it has added. To add more afterwards throws, because it would be lost. */
export declare function collect(make: (write: Batch & Transaction) => unknown): Promise<[Draft[], Condition[]]>;
export {};
