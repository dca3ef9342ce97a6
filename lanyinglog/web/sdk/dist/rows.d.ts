/** Rows of tables, their keys, and puts and deletes as messages (docs/protocol.md, "Tables"). No I/O. */
import { type Draft, type Headers, type Payload } from "./batch.js";
/** The most keys of one get, and the most rows of one page. */
export declare const ROWS_MAX = 1000;
/** A row, with the seq and timestamp of the message that set it. */
export declare class Row {
    readonly key: string;
    readonly value: Uint8Array;
    readonly seq: number;
    /** Nanoseconds since the epoch. */
    readonly timestamp: bigint;
    readonly headers: Headers;
    constructor(key: string, value: Uint8Array, seq: number, 
    /** Nanoseconds since the epoch. */
    timestamp: bigint, headers: Headers);
    /** In a watch: whether this change deleted the row. */
    get deleted(): boolean;
    get time(): Date;
    /** The value as text. Bytes that are not UTF-8 are replaced. */
    get text(): string;
    json(): any;
}
/** Rows sorted by key, exactly as they were after message `seq`. `after` is null on the last page. */
export interface RowPage {
    rows: Row[];
    seq: number;
    after: string | null;
}
export interface PutOptions {
    headers?: Headers | null;
}
/** A put or delete in an atomic batch. */
export type Change = {
    table: string;
    key: string;
} & (({
    value: Payload;
} & PutOptions) | {
    delete: true;
});
/** The topic of the changes to `table`. Throws if the name is invalid. */
export declare function tableTopic(table: string): string;
/**
 * Returns `key` if it is valid, and otherwise throws. A prefix has a `least` length of 0. Lone surrogates are refused,
 * because encoding would merge such keys.
 */
export declare function checkKey(key: string, least?: number): string;
/** Compares keys as nodes do, by their UTF-8. JavaScript's own order differs beyond U+FFFF. */
export declare function compareKeys(key: string, other: string): number;
/** The validated message for `change`. */
export declare function changeDraft(change: Change): Draft;
