export declare class Replacements {
    private readonly _link;
    private _count;
    /** When the last spare was noted, and when the count last grew. */
    private _spareAt;
    private _countedAt;
    /** When `_noteLateEdge` last lowered the count. */
    private _othersTriedAt;
    /** Takes the client's link, because spares count as recent for longer on a slow one. */
    constructor(_link: {
        readonly _queueS: number;
    });
    /** Whether so many replacements in a row have not helped that a silent connection is kept. */
    get _areFutile(): boolean;
    /** Whether one more spare of a silent connection's server would show that replacing is futile. */
    get _areFrequent(): boolean;
    private get _hasRecentSpare();
    /**
     * Counts a spare on which the server of a silent connection has answered. Connections that were in use before the
     * count last grew are not counted again, because one change of network ends many.
     */
    _noteSpare(usedSince: number): void;
    /** Resets the count. Call it when a replacement has helped, or when keeping a silent connection has not. */
    _reset(): void;
    /** Lets a few connections leave an edge that has answered late, once in each `EDGE_KEPT_S`. Others may have recovered. */
    _noteLateEdge(): void;
}
