/** The newest stored lines of a room, without a gap and without the deleted ones. No I/O. */
import type { HistoryPage, Message } from "../client.js";
import { type Line, type StoredAt } from "./line.js";
/** Begins the topics of deletions. It copies the client's constant, because the stores import only its types. */
export declare const DELETED_PREFIX = "$sys.deleted.";
/** The most lines that are kept when the user scrolls back. */
export declare const LINES_MAX = 10000;
/** What a deletion names. The topic counts, because the log takes any topic with the seq of a message that is gone. */
type Target = Omit<StoredAt, "timestamp">;
export declare class Timeline {
    /** The position to pass as `before` to `history`, for the lines before these. It is null if there are none. */
    before: string | number | null;
    private _entries;
    private readonly _byKey;
    private _capacity;
    /** The ids of the latest deleted messages. A page of older lines, or an ack, may be under way with one of them. */
    private readonly _deleted;
    /** The latest lines that have arrived and were deleted, by key. The queue may not have noticed their arrival yet. */
    private readonly _dropped;
    /** The seq at which the subscription has begun. */
    private _startSeq;
    /** The timestamp of the newest line or deletion that has arrived. */
    private _newest;
    /** Takes the newest page of history, and its `next`, which is like `16@3f2a91c0` or `chat:16@3f2a91c0`. */
    begin(page: HistoryPage): void;
    get lines(): Line[];
    /** How many older lines may be loaded. */
    get olderLinesMax(): number;
    /** Where the line `key` was stored, if it has arrived. It may have been deleted since. */
    find(key: string): StoredAt | undefined;
    /** Whether the message `at` is yet to arrive. One that was deleted before it could be read never does. */
    awaits(at: StoredAt): boolean;
    /** Raises the limit, so that the next new lines do not push out the older ones that the user asks for. */
    makeRoom(): void;
    /** Adds a page of older lines. Returns whether any of them is not deleted. */
    prepend(page: HistoryPage): boolean;
    /** Applies new lines and deletions. Returns the keys of the lines that it has dropped. */
    append(messages: Message[]): string[];
    /** Drops the line of the message `target`, even if it arrives later. Returns its key if it was here. */
    delete(target: Target): string | undefined;
    countUnread(user: string, mark: bigint): number;
    /** Whether older lines could raise `countUnread`. */
    lacksUnread(user: string, mark: bigint): boolean;
    private _register;
    private _trim;
}
export {};
