/** The current rows of a table. While it loads them again, it shows the earlier ones, and never a part of the new. */
import type { Client, Row } from "../client.js";
import type { ConnectionStore } from "./connection.js";
import { type FeedSnapshot, FeedStore } from "./feed.js";
import type { Scope } from "./scope.js";
export interface TableSnapshot extends FeedSnapshot {
    /** The current rows, sorted by key. */
    readonly rows: readonly Row[];
    readonly isLoaded: boolean;
}
export declare class TableStore extends FeedStore<TableSnapshot> {
    private readonly _name;
    private readonly _prefix;
    private _rows;
    constructor(connection: ConnectionStore, _name: string, _prefix: string);
    protected _follow(client: Client, scope: Scope): Promise<void>;
    private _apply;
    protected _forget(): void;
    protected _makeSnapshot(): TableSnapshot;
}
