/** The newest stored lines of a room, without a gap. No I/O. */
import type { HistoryPage, Message } from "../client.js";
import { type Line } from "./line.js";
export declare class Timeline {
    /** The position to pass as `before` to `history`, for the lines before these. It is null if there are none. */
    before: string | number | null;
    private _entries;
    private readonly _byKey;
    private _capacity;
    get lines(): Line[];
    /** How many older lines may be loaded. */
    get olderLinesMax(): number;
    timestampOf(key: string): bigint | undefined;
    hasReached(timestamp: bigint): boolean;
    /** Raises the limit, so that the next new lines do not push out the older ones that the user asks for. */
    makeRoom(): void;
    prepend(page: HistoryPage): void;
    append(messages: Message[]): void;
    countUnread(user: string, mark: bigint): number;
    /** Whether older lines could raise `countUnread`. */
    lacksUnread(user: string, mark: bigint): boolean;
    private _register;
    private _trim;
}
