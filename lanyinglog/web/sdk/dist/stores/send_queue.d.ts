/**
 * One user's unsent lines of one room, as this tab knows them. It does not touch the network.
 *
 * 1. An attempt is saved before it begins, and withdrawn only if it has had no effect.
 * 2. A stopped line has failed if no attempt is left in any tab. Otherwise it is unknown.
 * 3. If either of these can't be saved, the line leaves the storage, so that no later page takes it for new.
 */
import { type StoreError } from "./errors.js";
import { type Line, type StoredAt } from "./line.js";
import type { SavedLine, SavedLines } from "./saved_lines.js";
export declare const UNSENT_LINES_MAX = 100;
export interface QueuedLine extends SavedLine {
    /** This tab's earliest attempt that may have stored it, or `Infinity`. */
    ownAttemptAtMs: number;
    /**
     * Where the line is kept. `removed` means that someone else has taken it out of the storage: it may be sent, or
     * discarded.
     */
    place: "memory" | "storage" | "removed";
    readonly isTypedHere: boolean;
    lastError: StoreError | null;
}
export interface QueueListener {
    onChange(): void;
    /** Called when `line` has left the queue, because the log has stored it. */
    onSent(line: Line, at: StoredAt): void;
}
/** When the earliest attempt began that may have stored `line`, or `Infinity`. */
export declare function firstAttemptAtMs(line: QueuedLine): number;
export declare class SendQueue {
    readonly user: string;
    private readonly _saved;
    /** The topic to which the user writes. */
    readonly topic: string;
    readonly listeners: Set<QueueListener>;
    private readonly _lines;
    /** The names of finished lines that the storage has failed to remove. */
    private readonly _leftovers;
    private _storageError;
    constructor(user: string, room: string, _saved: SavedLines | undefined);
    get error(): StoreError | null;
    get lines(): Line[];
    /** The line to send next. */
    get head(): QueuedLine | undefined;
    /** Queues a new line, and saves it. Returns false if the queue is full. */
    add(text: string): boolean;
    /** Takes over what other tabs and earlier pages have saved. */
    sync(): void;
    private _merge;
    /**
     * Records that an attempt to send `line` begins. Returns a function that withdraws this attempt, and leaves earlier
     * ones.
     */
    beginAttempt(line: QueuedLine): () => void;
    noteOutage(line: QueuedLine, error: StoreError): void;
    /** Stops `line` with `error`, so that no tab sends it again. */
    stop(line: QueuedLine, error: StoreError): void;
    /** Removes the line with this `key`, whatever its status was, and reports it as sent, because the log has it. */
    confirm(key: string, at: StoredAt): void;
    /** Removes the failed or unknown line with this `key`. It leaves a pending line, which some tab may be sending. */
    discard(key: string): void;
    private _find;
    private _remove;
    private _record;
    private _unsave;
    /**
     * Calls `use` with the storage, and records its error. Returns whether there is a storage, and `use` has succeeded.
     */
    private _tryStorage;
    private _inOrder;
    private _asShown;
    private _announce;
}
