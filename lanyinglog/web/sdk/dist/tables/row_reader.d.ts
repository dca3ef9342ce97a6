import { type NodeConnection } from "../network/connection.js";
import { type Servers } from "../network/discovery.js";
import type { Lineage } from "../lineage.js";
import { type RowPage } from "../rows.js";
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
/** One attempt at a read, which must be as new as the message `seenSeq`, and with `linearizable` as the leader. */
type Ask<T> = (conn: NodeConnection, seenSeq: number, linearizable?: true) => Promise<T>;
/** The rows of some keys. Unless `after` is null, the keys beyond it are not read yet. */
type Found = RowPage & {
    eras: Lineage;
};
export declare class RowReader {
    private readonly _servers;
    private readonly _isLinearizable;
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
    constructor(_servers: Servers, _isLinearizable?: boolean);
    /**
     * Reads the rows of the sorted `keys` at one seq, which is no older than anything the client has seen. Concurrent gets
     * share a request, but none joins a request that has been sent.
     */
    get(table: string, keys: string[], minSeq: number, timeout: number): Promise<Found>;
    /** Sends `gets` in requests of up to `keysMax` keys. A get is never split, so a larger one goes alone. */
    private _send;
    /**
     * Reads a page that is no older than anything the client has seen. Returns it with the eras of the log that it is
     * from.
     */
    readPage(query: RowQuery, timeout: number, wanted?: () => boolean): Promise<[RowPage, Lineage]>;
    /** Calls `ask` with one connection after another, until it has a result or a permanent error. */
    read<T>(timeout: number, ask: Ask<T>, wanted?: () => boolean): Promise<T>;
    /**
     * Makes later reads include the newest seq of `main`, about which the seq of an additional log's job says nothing. Without
     * a leader of `main`, reads go on, because that log does.
     */
    private _catchUpWithJobs;
    /** Asks the leader for its newest seq, which later reads then include. */
    private _learnNewest;
    private _retry;
    /** Replaces `_conn`, unless all callers leave first. The old one closes after its last reply. */
    private _connect;
    private _seenSeq;
    private _ask;
}
export {};
