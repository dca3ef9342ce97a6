/** Pages of history, and counts of messages (docs/history.md). A port of `client/history.py`. */
import { type Message } from "./batch.js";
import type { Logs } from "./logs.js";
import { RowReader } from "./tables/row_reader.js";
/** Consecutive matching messages, the oldest first. */
export interface HistoryPage {
    messages: Message[];
    /** A position to pass as `before` to `history`, which then returns the page before this one. */
    before: string;
    /** A position to pass as `start` to `subscribe`, which then delivers everything after this page. */
    next: string;
    /** Whether older matching messages may follow. False if the log has none. */
    more: boolean;
    /** Whether `more` is false because retention has removed older messages. */
    trimmed: boolean;
}
export interface HistoryOptions {
    limit?: number;
    /** Where the page ends, exclusive: a seq, or the `before` of a page. */
    before?: string | number | null;
    timeout?: number;
}
export interface CountOptions {
    /** The number at which counting stops, so a count that equals it means at least that many. Without it, a count is exact. */
    limit?: number;
    timeout?: number;
}
/**
 * Reads pages of history and counts for a client. In each method, `only` is the log that the client is bound to, if
 * any.
 */
export declare class HistoryReads {
    private readonly _logs;
    private readonly _timeout;
    private readonly _readers;
    /** Takes the reader of the client's tables, whose connection the reads of `main` share. */
    constructor(_logs: Logs, rowReader: RowReader, _timeout: number);
    readPage(filter: string | string[], options: HistoryOptions, only?: string): Promise<HistoryPage>;
    /** The count of each filter after its seq. It makes as many requests as their number and their logs need. */
    readCounts(asked: [string | string[], number][], options: CountOptions, only?: string): Promise<number[]>;
    /**
     * Calls `read` with a function that gives the one log of some filters. Calls it again if the routes turn out to have
     * changed.
     */
    private _routed;
    /**
     * Runs the read `ask` on a node of `log`, with retries. `ask` gets the fields that each request has, and returns its
     * result with the seq as of which that holds.
     */
    private _read;
}
