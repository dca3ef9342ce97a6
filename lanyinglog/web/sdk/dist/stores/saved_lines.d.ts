/**
 * One user's unsent lines of one room, in a storage that tabs share.
 *
 * `localStorage` has no transactions, and Web Locks neither exist everywhere nor make another tab's write visible. So
 * each fact has a key of its own, and no tab rewrites a list. After `lanyinglog:line USER ROOM `, the keys are:
 *
 *     NAME               the line
 *     NAME attempt TAB   when that tab began an attempt that may have stored the line
 *     NAME stopped       the error after which no tab sends the line again
 *
 * The methods throw what the storage throws.
 */
import { type StoreError } from "./errors.js";
/** The part of `localStorage` that the stores use. It must be synchronous. */
export interface LineStorage {
    readonly length: number;
    key(index: number): string | null;
    getItem(key: string): string | null | undefined;
    setItem(key: string, value: string): void;
    removeItem(key: string): void;
}
export interface TypedLine {
    readonly name: string;
    readonly text: string;
    /**
     * Its place in the queue, above that of each line that was waiting when this one was typed. A clock could step back.
     */
    readonly order: number;
    readonly typedAtMs: number;
}
export interface SavedLine extends TypedLine {
    /** The earliest attempt of another tab or an earlier page that may have stored it, or `Infinity`. */
    othersAttemptAtMs: number;
    stoppedBy: StoreError | null;
}
export declare function keysOf(storage: LineStorage): string[];
/** The rooms in which these `keys` have lines of `user`. */
export declare function roomsOfKeys(keys: string[], user: string): Set<string>;
export declare class SavedLines {
    private readonly _storage;
    private readonly _prefix;
    private readonly _tab;
    constructor(_storage: LineStorage, user: string, room: string);
    /** Reads the lines from the storage, by name. It skips what is no line. */
    load(): Map<string, SavedLine>;
    add({ name, text, order, typedAtMs }: TypedLine, attempted?: 0 | 1): void;
    addAttempt(line: TypedLine, atMs: number): void;
    removeAttempt(name: string): void;
    stop(name: string, { code, message, outcome }: StoreError): void;
    /**
     * Removes all keys of the line `name`. The line itself goes first, because without its other keys it would look new.
     */
    remove(name: string): void;
    /** Returns this room's keys without the prefix. They are sorted, so that a line precedes its other keys. */
    private _keys;
    private _read;
    private _write;
}
