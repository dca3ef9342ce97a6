import { type NodeConnection } from "../network/connection.js";
import { type Servers } from "../network/discovery.js";
import type { Lineage } from "../lineage.js";
import { Row, type RowPage } from "../rows.js";
/** A read of rows: a get if it has `keys`, and otherwise a scan. */
export interface RowQuery {
    table: string;
    keys?: string[];
    prefix?: string;
    after?: string | null;
    limit?: number;
    minSeq?: number;
    /** Reads what this message has put, which later writes may have replaced. */
    put_seq?: number;
}
/** One attempt at a read, which must be as new as the message `seenSeq`. */
type Ask<T> = (conn: NodeConnection, seenSeq: number) => Promise<T>;
export declare class RowReader {
    private readonly _servers;
    private _opening;
    private _conn;
    private _learning?;
    /** How many connections have begun to open, and which of them `_conn` is. */
    private _openings;
    private _connNumber;
    /** How many rows the next page of a scan asks for on a slow link. */
    private _rowsMax;
    /** For each read in progress, whether its caller still waits. */
    private readonly _calls;
    /** The gets that are not sent yet, by table and options. */
    private readonly _gets;
    private readonly _idleTimer;
    constructor(_servers: Servers);
    /** Reads the row of `key`, which is no older than anything the client has seen. Concurrent gets share a request. */
    get(table: string, key: string, minSeq: number, timeout: number): Promise<Row | null>;
    /** Sends `gets` in requests of `mergedMax`. Those that a reply has no room for go again, with fewer others. */
    private _send;
    /**
     * Reads a page that is no older than anything the client has seen. Returns it with the eras of the log that it is
     * from.
     */
    readPage(query: RowQuery, timeout: number, wanted?: () => boolean): Promise<[RowPage, Lineage]>;
    /** Calls `ask` with one connection after another, until it has a result or a permanent error. */
    read<T>(timeout: number, ask: Ask<T>, wanted?: () => boolean): Promise<T>;
    /**
     * Asks the leader of `main` for its newest seq, which later reads then include. The seq of a further log's job says
     * nothing about `main`. Without a leader, reads go on, because that log does.
     */
    private _learnNewest;
    private _retry;
    /** Replaces `_conn`, unless all callers leave first. The old one closes after its last reply. */
    private _connect;
    private _seenSeq;
    private _ask;
}
export {};
