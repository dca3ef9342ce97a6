import { Row } from "../rows.js";
export interface WatchOptions {
    /**
     * Called if retention or a restore has overtaken the watch. It must forget all rows, because the current ones follow
     * again. Without it the loop throws `trimmed` or `rewound`, and may be started again.
     */
    onReset?: () => unknown;
    /** Seconds without a usable node after which reading fails. In a browser the default is no limit. */
    timeout?: number;
}
/** A table's current rows, and then each change. Use `for await`; leaving the loop closes it. */
export declare class Watch implements AsyncIterableIterator<Row> {
    private readonly _servers;
    private readonly _reader;
    private readonly _table;
    private readonly _prefix;
    private readonly _timeout;
    private readonly _onReset?;
    private readonly _isExact?;
    /** The last key and the seq of each page so far. Pages with the same seq are merged. */
    private _pages;
    private _eras;
    private _hasCaughtUp;
    private _changes;
    /** The rows that are received and not yet returned, the next one last. */
    private _rows;
    private _rowsAreChanges;
    private _isRead;
    private _closed;
    /** Whether the current rows have all been returned, so that only changes follow. False again after a reset. */
    get isCurrent(): boolean;
    /** Yields rows until `isCurrent`, without waiting for changes. Iterate over the watch itself to continue. */
    current(): AsyncGenerator<Row, void, undefined>;
    [Symbol.asyncIterator](): this;
    next(): Promise<IteratorResult<Row, undefined>>;
    return(): Promise<IteratorResult<Row, undefined>>;
    /**
     * Reads the next page or the next changes into `_rows`, which may stay empty. After a trim or a restore it starts
     * again.
     */
    private _fill;
    private _readPage;
    private _readChanges;
    /** The seq of the page that covered `key`. */
    private _seqOfPage;
    private _subscribe;
    private _startAgain;
    close(): void;
}
