/**
 * Sends a worker's transactions over one connection, and joins them if more wait than may be in flight.
 * `client/consumer/transaction_queue.py` explains why that is safe.
 */
import { type NodeConnection } from "../network/connection.js";
import type { Job } from "./job.js";
import { type JointPart } from "../producer/joint.js";
import { type Ack } from "../producer/publisher.js";
export declare class TransactionQueue {
    private readonly _conn;
    private readonly _work;
    private readonly _log;
    private readonly _joiner;
    private _waiting;
    private _requests;
    /**
     * The id for the attempts of joint transactions. The log repeats the refusal of an attempt, so they must not use that
     * of a part.
     */
    private readonly _attemptId;
    private _attempts;
    constructor(_conn: NodeConnection, _work: number, _log: string);
    /**
     * Makes one attempt to commit `batch`, whose content is `part`. `noteFailure` gets the error of a joint transaction,
     * after which the attempt goes on.
     */
    _commit(jobs: Job[], batch: Uint8Array, part: JointPart, noteFailure: (error: unknown) => void): Promise<Ack[]>;
    private _fill;
    private _take;
    private _send;
    private _encode;
}
