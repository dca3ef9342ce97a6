/**
 * Says what a worker that joins again does with the outcomes that it has sent, and that are not confirmed. No I/O.
 *
 * A port of `client/consumer/rejoining.py`, which has a table of all kinds of job.
 */
import type { JobAck } from "./decoding.js";
/** The fields of a `work` frame that name the failures whose retry another worker may have. */
export interface WeakClaims {
    failed: number[];
    delays_ms: (number | null)[];
}
/** Returns the outcomes to send again. A release that was sent is final, because another worker may have the job. */
export declare function outcomesToResend(unconfirmed: JobAck[]): JobAck[];
export declare function weakClaimsOf(unconfirmed: JobAck[]): WeakClaims;
