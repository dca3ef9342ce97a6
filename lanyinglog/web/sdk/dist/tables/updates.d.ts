/** Retries a read and a conditional write of one row. It follows client/tables/updates.py, which gives the reasons. */
import type { Draft } from "../batch.js";
import { type Condition, type Increment } from "../conditions.js";
import type { Logs } from "../logs.js";
import type { Ack } from "../producer/publisher.js";
import type { Row } from "../rows.js";
type Publish = (drafts: Draft[], conditions: Condition[]) => Promise<Ack[]>;
interface ReadableTable {
    name: string;
    get(key: string, options: {
        linearizable: boolean;
        timeout: number;
    }): Promise<Row | null>;
}
export declare class RowUpdates {
    private readonly _logs;
    private readonly _timeout;
    /** The queue of each row, which is here only while a call updates it. */
    private readonly _turns;
    constructor(_logs: Logs, _timeout: number);
    _noteIncrements(conditions: (Condition | Increment)[]): void;
    /**
     * Reads a row, and makes the write that `decide` returns for it. After a conflict it starts again. The write's first
     * condition must be on the row.
     */
    run<T>(table: ReadableTable, key: string, fixedTimeout: number | undefined, decide: (row: Row | null) => Promise<(publish: Publish) => Promise<T>>): Promise<T>;
    /**
     * Waits for the caller's turn at `row`, or until the deadline. Resolves to a function that the caller must call to
     * leave.
     */
    private _takeTurn;
}
export {};
