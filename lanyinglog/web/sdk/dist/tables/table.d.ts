/** `Table`: the newest value for each key. Changes are published like messages, and any node answers reads. */
import { type Payload } from "../batch.js";
import type { Ack } from "../producer/publisher.js";
import { type PutOptions, type Row, type RowPage } from "../rows.js";
import { Watch, type WatchOptions } from "./watch.js";
/** What the function of `Table.update` returns to delete the row. */
export declare const DELETE: unique symbol;
export interface WriteOptions {
    /** Throws `Conflict`, and changes nothing, unless the row has this seq, or for 0 does not exist. */
    ifSeq?: number;
    timeout?: number;
}
export interface IncrementOptions {
    /** Throws `Conflict`, and changes nothing, if the sum would be below this. */
    min?: number | bigint;
    timeout?: number;
}
export interface ReadOptions {
    /**
     * With false, the read is causal, and needs no leader. It includes all that this client has written or read before,
     * and the commits of its jobs and messages, but may lack other clients' latest writes.
     */
    linearizable?: boolean;
    /** Includes every write up to this seq, for example one that another program has passed on. */
    minSeq?: number;
    timeout?: number;
}
/**
 * A replicated key-value store with a change feed. Gets and scans are linearizable by default: they include every write
 * that was acknowledged to any client before the call. Without a leader, they wait and fail as writes do.
 */
export declare class Table {
    readonly name: string;
    private readonly _servers;
    private readonly _readers;
    private readonly _publish;
    private readonly _timeout;
    private readonly _updates;
    /** Sets the row of `key`. It is durable, ordered and retried as in `publish`, with the same errors. */
    put(key: string, value: Payload, options?: PutOptions & WriteOptions): Promise<Ack>;
    /** Deletes the row of `key`, if there is one. */
    delete(key: string, options?: WriteOptions): Promise<Ack>;
    private _change;
    /**
     * Adds `by`, or 1, to the whole number in the row, and returns the sum that this call made, as a bigint if `by` is
     * one. A missing row counts as 0. Throws `sum_unknown` if it has added, but can't tell the sum.
     */
    increment(key: string, by?: number, options?: IncrementOptions): Promise<number>;
    increment(key: string, by: bigint, options?: IncrementOptions): Promise<bigint>;
    /**
     * Sets the row to `change(row)`, and starts again if another writer comes in between. `change` gets null if there is
     * no row, and returns `DELETE` to delete it. It may be called several times. If it throws, or returns undefined or
     * null, nothing is written. The row keeps its headers, unless `headers` replaces them. Throws `Conflict` if no attempt
     * wins within `timeout`. A client's updates of one row take turns.
     */
    update(key: string, change: (row: Row | null) => Payload | typeof DELETE | Promise<Payload | typeof DELETE>, options?: PutOptions & {
        timeout?: number;
    }): Promise<Ack>;
    /** Deletes all rows, a page at a time, and returns their number. Rows that others put meanwhile may stay. */
    drop(options?: {
        timeout?: number;
    }): Promise<number>;
    /** Tells the leader of a drop, for the audit trail. It goes unrecorded if the client may write only some rows. */
    private _announceDrop;
    /** Returns the row of `key`, or null. Concurrent gets share requests. */
    get(key: string, options?: ReadOptions): Promise<Row | null>;
    /**
     * Returns the rows of those `keys` that have one, all as of one seq. Beyond 1,000 keys or 256 KiB it works as `scan`
     * does, and has the same errors. Concurrent calls share requests, even with `get`.
     */
    getMany(keys: Iterable<string>, options?: ReadOptions): Promise<Map<string, Row>>;
    /** Returns up to `limit` rows whose keys begin with `prefix`. Unless its `after` is null, pass that to continue. */
    page(prefix?: string, options?: ReadOptions & {
        after?: string | null;
        limit?: number;
    }): Promise<RowPage>;
    /**
     * Yields the rows whose keys begin with `prefix`, sorted by key, all as of one seq. It reads all rows before it yields
     * the first, and throws `bad_request` if they take more than 256 MiB. To stream them, use `page`. It throws `trimmed`
     * or `rewound` if retention or a restore removes changes that were made during the scan.
     */
    scan(prefix?: string, options?: ReadOptions): AsyncGenerator<Row, void, undefined>;
    /** Yields every current row whose key begins with `prefix`, and then each change. `row.deleted` marks a delete. */
    watch(prefix?: string, options?: WatchOptions): Watch;
    /** Checks the options of a read, and runs it with the reader that they choose. `others` are its further options. */
    private _read;
}
