/** `client.rooms`: who is in which room. It follows format/rooms.py, which describes the rows. */
import { type Draft } from "./batch.js";
import type { WatchOptions } from "./tables/watch.js";
export declare const ROOMS_TABLE = "push.rooms";
/** An event of a watch: since message `seq`, `user` has `role` in `room`, or is `removed` from it. */
export interface RoomMember {
    room: string;
    user: string;
    role: string;
    removed: boolean;
    seq: number;
}
/** What `rooms.replace` does, as roles by user: new members, members with a new role, and those who go. */
export type RosterChange = Record<"added" | "changed" | "removed", Map<string, string>>;
export type Users = string | Iterable<string>;
export interface RoleOptions {
    /** The member's role. Without it, a member keeps the present one. `""` makes a plain member. */
    role?: string;
}
export declare const listOf: (users: Users) => string[];
/**
 * Builds two messages for each user. They add the users with the role in `options`, or without `options` remove them.
 */
export declare function membershipDrafts(room: string, users: Users, options?: RoleOptions): Draft[];
/** The condition that `user` is no member of `room`. It keeps an addition without a role from taking one away. */
export declare const isNoMember: (room: string, user: string) => {
    table: string;
    key: string;
    seq: number;
};
/**
 * Fills in `pattern` as a key does: `roomTopic("room.{room}.chat.{sub}", "7.b", "anna")` is `room.7%2Eb.chat.anna`.
 * The pattern may be a topic, a filter or a row's key.
 */
export declare function roomTopic(pattern: string, room: string, user?: string): string;
/**
 * The members of rooms, and their roles (docs/rooms.md). A change of up to 1,000 users is atomic. A larger one is made
 * 1,000 at a time: if it fails, repeat it. Lists include every change that was acknowledged to any client before the call.
 */
export declare class Rooms {
    private readonly _table;
    private readonly _publish;
    private readonly _ownUser;
    /**
     * Makes one user or several members of `room`, or sets their role. Without a role it first reads who is a member, and
     * adds only the others.
     */
    add(room: string, users: Users, options?: RoleOptions & {
        timeout?: number;
    }): Promise<void>;
    /** Adds those who are no members, and requires that they still are none, as far as a batch has room for conditions. */
    private _addMissing;
    /** Removes one user or several from `room`, if they are members. */
    remove(room: string, users: Users, options?: {
        timeout?: number;
    }): Promise<void>;
    /** Removes the token's user from `room`, if a member. That needs no right. */
    leave(room: string, options?: {
        timeout?: number;
    }): Promise<void>;
    /**
     * Makes `members` the only members of `room`, and returns the difference. `dryRun` changes nothing. `members` are
     * names, who keep their roles, or a `Map` of roles by name. What others change meanwhile may stay.
     */
    replace(room: string, members: Users | Map<string, string>, options?: {
        dryRun?: boolean;
        timeout?: number;
    }): Promise<RosterChange>;
    /** The role of each member of `room`, by user. It is empty for a plain member. */
    members(room: string, options?: {
        timeout?: number;
    }): Promise<Map<string, string>>;
    /** The role of `user` in each of the user's rooms, by room. The default is the token's user. */
    of(user?: string, options?: {
        timeout?: number;
    }): Promise<Map<string, string>>;
    /** Yields the members of `room`, or the rooms of `user`, and then each change. The default is the token's user. */
    watch(what?: {
        room?: string;
        user?: string;
    } & WatchOptions): RoomWatch;
    private _user;
    private _change;
    private _roles;
}
/** Current memberships, and then each change. Use `for await`; leaving the loop closes it. See `Watch`. */
export declare class RoomWatch implements AsyncIterableIterator<RoomMember> {
    private readonly _watchRows;
    private _rows;
    private _closed;
    /** Whether the current memberships have all been returned, so that only changes follow. */
    get isCurrent(): boolean;
    /**
     * Yields the current memberships, and ends at `isCurrent` without waiting for changes. Iterate over the watch itself
     * to continue.
     */
    current(): AsyncGenerator<RoomMember, void, undefined>;
    [Symbol.asyncIterator](): this;
    next(): Promise<IteratorResult<RoomMember, undefined>>;
    return(): Promise<IteratorResult<RoomMember, undefined>>;
    private _opened;
    close(): void;
}
