/**
 * How far the user has read each room, on any device. Each shown room watches its own row.
 *
 * A mark is the timestamp of the last line that was read. Unlike a seq, that keeps its meaning after a restore, and
 * when the room moves to another log.
 */
import type { Client } from "../client.js";
import type { ConnectionStore } from "./connection.js";
import { type StoreError } from "./errors.js";
import { FeedStore } from "./feed.js";
import type { Scope } from "./scope.js";
interface MarkSnapshot {
    /** The timestamp of the last line that was read. Undefined until the mark is loaded, refused or advanced. */
    readonly mark: bigint | undefined;
    readonly error: StoreError | null;
}
/** Holds a room's mark only while the room is shown, or the mark is being saved. */
export declare class ReadMarks {
    readonly connection: ConnectionStore;
    private readonly _user;
    /**
     * The client that saves marks. `scope` is that of the client, so that a mark is saved also after its room is closed.
     */
    saving: {
        client: Client;
        scope: Scope;
    } | undefined;
    private readonly _held;
    constructor(connection: ConnectionStore, _user: string);
    /** Returns the store with the mark of `room`. The caller must subscribe to it at once. */
    of(room: string): ReadMark;
}
export declare class ReadMark extends FeedStore<MarkSnapshot> {
    private readonly _marks;
    private readonly _key;
    isSaving: boolean;
    /** The mark's row. It is undefined until it is loaded, and null if there is none. */
    private _row;
    /** The mark of this page, which counts before it is saved. */
    private _local;
    private _isUnsaved;
    private _saveError;
    constructor(_marks: ReadMarks, _key: string);
    protected _follow(client: Client, scope: Scope): Promise<void>;
    private _setRow;
    /** Repeats what has failed. */
    retry(): void;
    advance(mark: bigint): void;
    private _save;
    private _setSaveError;
    protected _forget(): void;
    protected _makeSnapshot(): MarkSnapshot;
}
export {};
