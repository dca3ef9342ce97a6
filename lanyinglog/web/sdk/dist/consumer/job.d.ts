import { Message } from "../batch.js";
export declare const enum AckKind {
    ack = 1,
    release = 2,
    extend = 3,
    fail = 4,
    reject = 5
}
export interface Transit {
    leftAt: number;
    arrivedAt: number;
}
/** What the jobs of one batch share. If one of them succeeds, the others that fail are exempt from splitting. */
export interface BatchOutcome {
    _exemptsFailures: boolean;
}
/** A consumer-group message, held by one worker at a time. Ending it does not wait; `jobs.flush()` does. */
export declare class Job extends Message {
    private readonly _owner;
    /** How many times the message was delivered. */
    readonly deliveries: number;
    readonly lane: number | null;
    ended: boolean;
    /** Becomes true when this worker no longer holds the message. Another worker may then have it. */
    lost: boolean;
    /** Whether the worker keeps extending the job's ack deadline. */
    guarded: boolean;
    /** The same as `seq`, except that for a dead letter it is the seq of the message that failed. */
    readonly originalSeq: number;
    /**
     * In an exclusive group, the seq of the group's job before this one, whichever worker has had that. It is null for
     * the first job, for one that comes after later ones have finished, for the job after that, and in other groups.
     */
    previousSeq: number | null;
    /** The timestamp of the message `originalSeq`. It is null for a dead letter that has no `dead-time`. */
    get originalTimestamp(): bigint | null;
    /** Acknowledges the job. Inside a transaction this does nothing: the commit acknowledges it. */
    ack(): void;
    /** Returns the job to the group unprocessed. This does not count as a failure. */
    release(): void;
    /** Fails the job, which is redelivered after `delay` seconds: by default 1 s, growing with each failure. */
    fail(reason?: string, options?: {
        delay?: number;
    }): void;
    /** Makes the message a dead letter at once, without retries. */
    reject(reason?: string): void;
    /**
     * Calls `handle`, then acknowledges the job. If it throws, the job fails. The error is then logged, or inside another
     * `run` or a transaction of this job, thrown again.
     */
    run(handle: (job: this) => unknown): Promise<void>;
    private _logError;
}
