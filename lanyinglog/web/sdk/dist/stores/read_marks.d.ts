/**
 * How far the user has read each room, on any device. All rooms share one watch.
 *
 * A mark is the timestamp of the last line that was read. Unlike a seq, that keeps its meaning after a restore, and
 * when the room moves to another log.
 */
import type { Client } from "../client.js";
import type { ConnectionStore } from "./connection.js";
import { type StoreError } from "./errors.js";
import type { Scope } from "./scope.js";
import { TableStore } from "./table.js";
export declare class ReadMarks extends TableStore {
    private readonly _keyPrefix;
    /** The marks of this page, which count before they are saved. */
    private readonly _local;
    private readonly _unsavedRooms;
    private readonly _savingRooms;
    private readonly _saveErrors;
    private _saving;
    constructor(connection: ConnectionStore, user: string);
    /** `scope` is that of the client, so that a mark is saved also after its room is closed. */
    saveWith(client: Client, scope: Scope): void;
    /** Undefined until the marks are loaded or refused. */
    markOf(room: string): bigint | undefined;
    errorOf(room: string): StoreError | null;
    /** Repeats what has failed for `room`. */
    retry(room: string): void;
    advance(room: string, mark: bigint): void;
    private _save;
}
