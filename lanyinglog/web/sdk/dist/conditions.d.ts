/** Conditional writes: checks conditions, gives them their era, and explains a refusal (docs/protocol.md, "Conditions"). */
import { type Draft } from "./batch.js";
import { LanyingError } from "./errors.js";
import type { SeenSeqs } from "./lineage.js";
export declare const CONDITIONS_MAX = 256;
/**
 * A condition of a write: that the row still has `seq`, or for 0 does not exist; or that no message after `seq` matches
 * `filter`.
 */
export type Condition = {
    table: string;
    key: string;
    seq: number;
} | {
    filter: string;
    seq: number;
};
/**
 * An addition to the number in a row, which counts as a condition of its batch. Its numbers are decimal text, as on the
 * wire, and `seq` is 0.
 */
export type Increment = {
    table: string;
    key: string;
    seq: number;
    by: string;
    min?: string;
};
/** What the log records a refusal under, if the batch has no number to use up. */
export type Attempt = [id: Uint8Array, number: number];
/**
 * The error for a batch that was refused because of a condition. The log has recorded this verdict, so no copy of the
 * batch can be stored.
 */
declare abstract class Refusal extends LanyingError {
    /** The first condition that failed. */
    readonly condition: Condition | Increment;
    /** Its place among the batch's conditions, from 0. */
    readonly position: number;
    /** What the log has instead, such as the row's seq, which is 0 if there is none, or that of a later message. */
    readonly seq: number;
}
/** The error for a condition that does not hold. Nothing of its batch was stored. Its code is `conflict`. */
export declare class Conflict extends Refusal {
}
/** The error for a condition that the log can't check. Nothing was stored. Its code is `unverifiable_condition`. */
export declare class UnverifiableCondition extends Refusal {
}
/** Returns a copy of `condition` if it is valid. The node checks the rest of a filter's syntax. */
export declare function checkCondition(condition: Condition): Condition;
/** The two parts of an increment: the put of a placeholder, and its condition. */
export declare function incrementOf(table: string, key: string, by?: number | bigint, options?: {}): [Draft, Increment];
/**
 * The condition on `subject` that the option `name` asks for, if any. An undefined seq is an error, because
 * `{ ifSeq: row?.seq }` would otherwise overwrite the row of another writer.
 */
export declare function conditionOf(options: object | undefined, name: string, subject: object): Condition[];
/** Returns the checked conditions in the option `conditions`. */
export declare function conditionsOf(options: {
    conditions?: Condition[];
} | undefined): Condition[];
/**
 * Calls `write` with the bytes of `conditions`, which guard `drafts` in the log of `seen`. After a conflict, the
 * client's next read includes the write that it lost to.
 */
export declare function writeIf<T>(conditions: (Condition | Increment)[], drafts: Draft[], seen: SeenSeqs, write: (encoded?: Uint8Array) => Promise<T>, attempt?: Attempt): Promise<T>;
export {};
