import type { ConnectionStore } from "./connection.js";
import { type StoreError } from "./errors.js";
import type { Line, StoredAt } from "./line.js";
export interface RemovalListener {
    onChange(): void;
    onDeleted(at: StoredAt): void;
}
export declare class Removals {
    private readonly _connection;
    readonly listeners: Set<RemovalListener>;
    private readonly _byKey;
    constructor(_connection: ConnectionStore);
    /** The error of the oldest removal that has failed. */
    get error(): StoreError | null;
    /** Returns `line` with the state of its removal. */
    asShown(line: Line): Line;
    /** Deletes the stored line `key`, unless that is under way. */
    begin(key: string, at: StoredAt): void;
    /** Fails the removal of a line that has no seq yet, and may still be stored. */
    refuseUnsent(key: string): void;
    /** Repeats the removals that an outage has ended, and forgets the other failed ones. */
    retry(): void;
    forget(key: string): void;
    private _add;
    private _attempt;
    private _announce;
}
