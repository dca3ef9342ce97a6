/** The sizes of batches with jobs that have failed. A port of `client/consumer/batch_sizes.py`, which has the rules. */
import type { Job } from "./job.js";
export declare const SPLIT_AFTER = 5;
export declare class BatchSizes {
    private readonly _lastFailures;
    private readonly _failedBatches;
    private _grownSize;
    /**
     * Resets the size that batches have grown to, if a batch has failed whole. That is decided only when the next begins,
     * because a success may come last.
     */
    _beginBatch(): void;
    /** The most jobs in a batch with `job`, if the program asks for `limit`. */
    _sizeFor(job: Job, limit: number, splitAfter: number | null): number;
    /** Records that the program gets `jobs` as one batch. */
    _noteBatch(jobs: Job[], splitAfter: number | null): void;
    _noteSuccess(job: Job): void;
    _noteFailure(job: Job, hasDelay: boolean): void;
}
