/** Pages of history, and counts of messages (docs/history.md). A port of `client/history.py`. */
import { type Message } from "./batch.js";
import type { Logs } from "./logs.js";
import { RowReader } from "./tables/row_reader.js";
/** Consecutive matching messages, the oldest first. */
export interface HistoryPage {
    messages: Message[];
    /** As `before` of `history`, it gets the page before this one. */
    before: string;
    /** As `start` of `subscribe`, it gets everything after this page. */
    next: string;
    /** False if the log has no older matching message. */
    more: boolean;
    /** Whether that is because retention has removed the start of the log. */
    trimmed: boolean;
}
export interface HistoryOptions {
    limit?: number;
    /** A seq, or the `before` of a page. */
    before?: string | number | null;
    timeout?: number;
}
export interface CountOptions {
    /** Counting stops here. */
    limit?: number;
    timeout?: number;
}
/** In each method, `only` is the log that the client is bound to, if any. */
export declare class HistoryReads {
    private readonly _logs;
    private readonly _timeout;
    private readonly _readers;
    /** In `main`, it shares the connection of `rowReader`. */
    constructor(_logs: Logs, rowReader: RowReader, _timeout: number);
    readPage(filter: string | string[], options: HistoryOptions, only?: string): Promise<HistoryPage>;
    /** The count of each filter after its seq. It makes as many requests as their number and their logs need. */
    readCounts(asked: [string | string[], number][], options: CountOptions, only?: string): Promise<number[]>;
    /** Calls `read` again if the routes turn out to be others. */
    private _routed;
    /** `ask` gets the fields that each request has, and returns its result with the seq as of which that is. */
    private _read;
}
