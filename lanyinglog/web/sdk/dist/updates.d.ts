import type { Row } from "./rows.js";
interface ReadableTable {
    name: string;
    get(key: string, options: {
        linearizable: boolean;
        timeout: number;
    }): Promise<Row | null>;
}
export declare class RowUpdates {
    private readonly _timeout;
    /** A row is here only while a call updates it. */
    private readonly _turns;
    constructor(_timeout: number);
    /** `decide` returns the write, whose first condition must be on the row. */
    run<T>(table: ReadableTable, key: string, fixedTimeout: number | undefined, decide: (row: Row | null) => Promise<() => Promise<T>>): Promise<T>;
    /** Resolves when it is the caller's turn, or at the deadline. The caller must call the function to leave. */
    private _takeTurn;
}
export {};
