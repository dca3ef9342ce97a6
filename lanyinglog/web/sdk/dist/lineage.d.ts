import { LanyingError } from "./errors.js";
export type Lineage = [id: number, firstSeq: number][];
export declare const SEQ_MAX: number;
/**
 * The last seq that the client's log shares with a node that has `reported` its eras, or null if the node lags too far
 * to tell. `known` are the eras reported earlier, or null if the client has used no log yet.
 */
export declare function sharedWith(known: Lineage | null, reported: Lineage): number | null;
/** Whether `other` was restored from a backup of `original`. */
export declare const continues: (original: Lineage, other: Lineage) => boolean;
export declare const rewound: (read: number, shared: number) => LanyingError;
export declare const eraText: (lineage: Lineage) => string;
/** Parses a position such as `16@3f2a91c0`, or `16` if no era is known. */
export declare function parsePlace(text: string): [start: {
    seq: number;
}, lineage: Lineage];
/** Splits a position such as `main:16@3f2a91c0,quotes:7@91aa02bc` (`format/positions.py`). Without a name it is in `main`. */
export declare function splitPlaces(text: string): Map<string, string>;
export declare function joinPlaces(places: Map<string, string>): string;
/**
 * The newest seq that a client has written, read or been given in each era. Reads ask for at least that seq, and
 * conditions ask in which era their seq was read.
 */
export declare class SeenSeqs {
    /** The newest eras of the log that a server has named. */
    lineage: Lineage;
    /** For `main`: whether a job of an additional log has arrived since the leader was last asked for the newest seq. */
    _hasForeignJob: boolean;
    private readonly _newest;
    /** Like `_newest`, but also with the seqs that subscriptions have passed over, for which no read waits. */
    private readonly _learnt;
    /** Seqs that the client has also read in the newest era, oldest first. */
    private readonly _confirmed;
    /** Adopts the eras that a server has named, unless that server lags. */
    joins(lineage: Lineage): void;
    note(lineage: Lineage, seq: number): void;
    /**
     * Records that the client has learnt of `seq`, for the eras of conditions. Unlike after `note`, reads do not wait for
     * it.
     */
    learn(lineage: Lineage, seq: number): void;
    /** Records that the program gets `rows` from a node with `lineage`. It matters only after a restore. */
    confirm(lineage: Lineage, rows: {
        seq: number;
    }[]): void;
    /**
     * The id of the era in which the client has learnt `seq`. A seq is only a number: one that it may have learnt before a
     * restore replaced that message counts as of the old era, until it is confirmed.
     */
    eraOf(seq: number): number | undefined;
    /** The seq that a node with `lineage` must have, or null if that node lags by a whole era. */
    minSeq(lineage: Lineage): number | null;
}
