/**
 * Decides which waiting calls or transactions are sent as one joint batch. No I/O.
 *
 * A port of `client/joint.py`, which explains the rules. The build for apps has a size limit, and leaves it out.
 */
import { type Draft } from "../batch.js";
import { type Attempt } from "../conditions.js";
import { type LanyingError } from "../errors.js";
export interface JointPart {
    drafts: Draft[];
    conditions?: Uint8Array;
    bytes: number;
    _goesAlone?: boolean;
    _items?: ConditionItem[];
}
type ConditionItem = [subject: string, key: string | null, ...rest: unknown[]];
/**
 * Encodes `parts` as one batch. Parts share no run, because a node reads the sum of an increment only if that is alone
 * in its run.
 */
export declare function encodeJoint(id: Uint8Array, number: number, parts: JointPart[], attempt?: Attempt): Uint8Array;
/** Chooses the parts that one producer or worker joins, and stops joining while refusals are frequent. */
export declare class Joiner {
    /** How many parts must yet be stored to make up for refusals. */
    private _debt;
    /** The first parts of `waiting` that may form a joint batch. */
    _joinable<P extends JointPart>(waiting: P[]): P[];
    _noteStored(parts: number): void;
    /** Notes that a batch has failed. Those of its `parts` that may have caused the `error` go alone from here on. */
    _noteRefused(parts: JointPart[], error: LanyingError): void;
}
export {};
