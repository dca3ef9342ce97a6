import type { RichOptions } from "./notification.js";
import type { RequestOptions } from "./http.js";
export type Call = (method: string, path: string, body?: unknown, options?: RequestOptions) => Promise<any>;
/**
 * The users of an audience: names, or each name with its score. One call takes 2 MiB of them, which is about 100,000.
 */
export type Users = string[] | Set<string> | Record<string, number | null> | Map<string, number | null>;
/** An audience and its size. With `more`, counting stopped at `members`. */
export interface Audience {
    audience: string;
    members: number;
    more: boolean;
}
/**
 * One version of a broadcast's content, which has a title or a template. That of a silent broadcast has neither, as in
 * `{ data }`.
 */
export type Variant = string | ({
    title?: string;
    body?: string;
    url?: string;
    data?: object;
} & Pick<RichOptions, "template" | "args" | "image" | "actions">);
export interface BroadcastOptions extends RichOptions {
    body?: string;
    url?: string;
    data?: object;
    category?: string;
    collapse?: string;
    /** Seconds after which no device is woken any more. */
    ttl?: number;
    /** Wakes each user in the hour in which they usually visit. */
    bestTime?: boolean;
    /** Wakes only this share of the audience, such as 0.5, by score or else by recent visits. */
    top?: number;
    /** For how many seconds a fifth of the audience tries the variants. */
    trial?: number;
    /** When it begins: a date, or seconds since the epoch. `ttl` counts from then. */
    at?: Date | number;
    /** A repeated call with this name returns the same id, and sends nothing. */
    once?: string;
}
/**
 * How much more often users opened broadcasts than those in the hold-out group: 0.1 is 10 % more. `low` and `high`
 * bound the 95 % interval.
 */
export interface Lift {
    verdict: "better" | "worse" | "not known yet";
    estimate: number | null;
    low: number | null;
    high: number | null;
    users: number;
    opened: number;
    held_out_users: number;
    held_out_opened: number;
}
type Counts = "selected" | "released" | "sent" | "failed" | "skipped" | "expired" | "delivered" | "opened";
/** A broadcast and its progress, as the HTTP API has them. docs/broadcasts.md explains the fields. */
export interface Broadcast extends Record<Counts, number> {
    id: string;
    audience: string;
    category: string | null;
    best_time: boolean;
    top: number | null;
    state: "queued" | "scheduled" | "sending" | "trial" | "waiting" | "paused" | "done" | "cancelled";
    created: number;
    at: number | null;
    waits_until: number | null;
    finished: number | null;
    members: number | null;
    variants: {
        title: string;
        users: number;
        opened: number;
        trial_users: number;
        trial_opened: number;
    }[];
    best: number | null;
    lift: Lift | null;
    /** The notification of each variant. Only `info` has it, for a key with --admin. */
    content?: Record<string, unknown>[];
}
export interface Audiences {
    /** Adds users, or sets their scores. With `replace`, removes all other members. Resolves to their number. */
    add(audience: string, users: Users, options?: {
        replace?: boolean;
    }): Promise<number>;
    /** Removes `users`, and resolves to how many of them were members. */
    remove(audience: string, users: string[]): Promise<number>;
    delete(audience: string): Promise<number>;
    /** Counts the members of an audience. `"*"` counts all users. */
    info(audience: string): Promise<Audience>;
    list(): Promise<Audience[]>;
}
export interface Broadcasts {
    /** Sends a title, or the best of several variants, to an audience. Resolves to the broadcast's id. */
    send(audience: string, variants: Variant | Variant[], options?: BroadcastOptions): Promise<string>;
    /** Sends a broadcast as `send` does, to all users who have a device, a preference or an inbox. */
    sendAll(variants: Variant | Variant[], options?: BroadcastOptions): Promise<string>;
    info(id: string): Promise<Broadcast>;
    /** Lists the last 100 broadcasts, newest first. */
    list(): Promise<Broadcast[]>;
    /** Resolves to the lift over all broadcasts, summed by user. */
    lift(): Promise<Lift>;
    pause(id: string): Promise<Broadcast>;
    resume(id: string): Promise<Broadcast>;
    cancel(id: string): Promise<Broadcast>;
}
/**
 * Returns the URL path of the `name` of a `kind` of things. Throws if the name is missing, which would otherwise become
 * "undefined".
 */
export declare function pathOf(kind: string, name: string): string;
export declare function audiences(call: Call): Audiences;
export declare function broadcasts(call: Call, newKey: () => Promise<string>): Broadcasts;
export {};
