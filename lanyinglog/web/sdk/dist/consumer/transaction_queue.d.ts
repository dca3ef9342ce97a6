/**
 * Sends a worker's transactions over one connection, and joins them if more wait than may be in flight.
 * `client/consumer/transaction_queue.py` explains why that is safe.
 */
import { type NodeConnection } from "../network/connection.js";
import { type Undecided } from "./commit_inquiry.js";
import type { Attempt } from "../conditions.js";
import type { Job } from "./job.js";
import { type JointPart } from "../producer/joint.js";
import { type Ack } from "../producer/publisher.js";
export declare class TransactionQueue {
    private readonly _conn;
    private readonly _work;
    private readonly _log;
    private readonly _freeAttempts;
    private readonly _joiner;
    private _waiting;
    private _requests;
    constructor(_conn: NodeConnection, _work: number, _log: string, _freeAttempts: Attempt[]);
    /**
     * Makes one attempt to commit `batch`, whose content is `part`. If a joint transaction fails, the attempt goes on,
     * and one whose outcome is unknown is added to `undecided`.
     */
    _commit(jobs: Job[], batch: Uint8Array, part: JointPart, undecided: Undecided[]): Promise<Ack[]>;
    private _fill;
    private _take;
    private _send;
}
