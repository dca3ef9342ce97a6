/**
 * A subscription's position in the log: what to request from a node, and the checks on what it sends. No I/O.
 *
 * A port of `client/consumer/cursor.py`, which explains the rules; `tests/web` checks that both behave alike. `through`
 * is the last seq consumed. Each push starts where the previous one ended, and a new connection at `through + 1`.
 */
import { type Message } from "../batch.js";
import { type Frame } from "../codec.js";
import { type Lineage } from "../lineage.js";
/** As `accepted`: the reader takes the messages that remain, whatever has expired. */
export declare const ANY_EXPIRY: number;
/** A start position: `first`, `new`, a seq, -50 for the last 50 messages, a `place` like `16@3f2a91c0`, or a time. */
export type StartOption = "first" | "new" | number | string | Date;
export type Start = {
    seq: number;
} | {
    first: true;
} | {
    new: true;
} | {
    last: number;
} | {
    time: bigint;
};
interface Item {
    firstSeq: number;
    timestamp: bigint;
    count: number;
    run: Uint8Array;
}
export interface Push {
    prev: number;
    through: number;
    messages: number;
    purged: number;
    items: Item[];
}
export declare function parseStart(start: StartOption): [Start, Lineage];
export declare function readPush({ header, body }: Frame): Push;
export declare class Cursor {
    readonly filters: string[];
    private _first;
    until: number | null;
    through: number | null;
    /** Whether `until` came from `"last"` and not from an explicit seq. */
    endsWithLog: boolean;
    /** A time (ns) at which the subscription ends too. It does not return the first message of that time or later. */
    before: bigint | undefined;
    /** For the topic of a table: only the changes to keys that begin with this. */
    keyPrefix: string | undefined;
    /** The seq up to which retention rules may expire its messages without an error. */
    accepted: number;
    private _lineage;
    private _since;
    private _begun;
    private readonly _dense;
    private _pushedThrough;
    private _purged;
    private _pushes;
    constructor(filters: string[], _first: Start, until?: number | null, lineage?: Lineage);
    get isDone(): boolean;
    get lineage(): Lineage;
    get start(): Start;
    /** Formats `seq` with the log's era, which reveals a later restore. */
    placeOf(seq: number): string;
    /** Handles `trimmed` at the start: restarts from the oldest message, if that is allowed, and returns true. */
    restartAtOldest(): boolean;
    /** Starts at `seq`, after the leader has resolved "new" or the user was notified of trimmed messages. */
    beginAt(seq: number): void;
    /** Counts the log before the start as read. So a restore is noticed, even if that log had no era yet. */
    markBegun(): void;
    /** Checks the next node's eras. Returns false if it lags too far to tell. Throws `rewound` once after a restore. */
    joins(lineage: Lineage): boolean;
    /** Moves back to just after the seq `shared`. */
    rewind(shared: number): void;
    /** Withdraws the acceptance of seqs after `shared`, which a restore has given to other messages. */
    private _limitAccepted;
    subscribed(nextSeq: number, isTrimmed?: boolean, lastSeq?: number): void;
    pushed(push: Push): void;
    /**
     * Throws unless each seq of `push` is there, or is announced as purged. It applies if the filter matches everything.
     */
    private _checkDense;
    /** Returns the next buffered messages, if any. Throws `bad_batch`, and the cursor then stays before that run. */
    take(): Message[];
    private _wanted;
}
export {};
