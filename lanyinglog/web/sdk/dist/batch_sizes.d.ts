/** The sizes of batches with jobs that have failed. A port of `client/consumer/batch_sizes.py`, which has the rules. */
import type { Job } from "./job.js";
export declare class BatchSizes {
    private _retried;
    sizeFor(job: Job, limit: number): number;
    noteBatch(batch: Job[]): void;
    noteFailure(): void;
}
