/**
 * A worker's outcomes, from the end of a job until the leader confirms them. No I/O.
 *
 * A port of `client/consumer/outcomes.py`. One round of `settle` frames is in flight at a time, which batches acks.
 */
import { type JobAck, type Ranges } from "./decoding.js";
import { type Job } from "./job.js";
export interface Settle {
    number: number;
    reason: string;
    trace?: string;
    acks: JobAck[];
}
/** Jobs, by their seq. */
export type JobsBySeq = Map<number, Job>;
/** Returns the seqs of `jobs` in ascending order, each once. */
export declare const seqsOf: (jobs: Job[]) => number[];
export declare class Outcomes {
    /** How many jobs have ended with an outcome, and how many of those outcomes are sent and confirmed. */
    _count: number;
    private _countSent;
    private _countConfirmed;
    /** The jobs whose acks are not yet sent. */
    _acked: JobsBySeq;
    /** The jobs whose acks are sent, and not yet confirmed. */
    _acksSent: JobsBySeq;
    /** The outcomes other than acks that are not yet sent. */
    _ended: JobAck[];
    /** The jobs that have ended without an ack: those whose outcome is not yet sent, and those where it is unconfirmed. */
    _failed: Job[];
    _failedSent: Job[];
    /** The frames that are not yet confirmed. */
    _sent: Settle[];
    /** The number of the last frame. */
    private _number;
    _add(job: Job, kind: number, reason: string, delayMs: number | null): void;
    get _unsent(): JobAck[];
    /** Returns the frames with all unsent outcomes, and with an extension for each of `extended`. They count as sent. */
    _send(extended: Job[]): Settle[];
    /** Groups `acks` into one frame for each reason and trace. The first frame has neither. */
    private _settlesOf;
    /** Records that the leader has confirmed the whole round of frames. */
    _confirm(): void;
    /** Marks the unconfirmed outcomes as unsent after a join, except those `lost`. A new leader may not know them. */
    _resend(lost: Ranges): void;
    get _allConfirmed(): boolean;
    /** Whether all outcomes that need a commit are confirmed. Waiting longer would bring released messages back. */
    get _mayLeave(): boolean;
    _hasConfirmed(outcomes: number): boolean;
    /** Outcomes that are sent and not confirmed. Extensions are left out, because their messages may be lost. */
    get _unconfirmed(): JobAck[];
    /** The outcomes to send after a reconnect, without the acks that were never sent. */
    get _afterReconnect(): JobAck[];
}
