/**
 * A consumer-group worker: receives messages from the leader and reports their outcomes.
 *
 * `InflightJobs` and `Demand` hold the logic that needs no I/O. After a leader change the worker reconnects, reclaims
 * its jobs and resends unconfirmed acks.
 */
import { type Transaction } from "../atomic_write.js";
import { type StartOption } from "./cursor.js";
import { Job } from "./job.js";
import { type Ack } from "../producer/publisher.js";
/** The options of a group that `setGroup` can change, besides its filter. */
export interface GroupOptions {
    /** Seconds without an ack or an extension after which a delivery fails. */
    ackTimeout?: number;
    /** Failures after which a message becomes a dead letter; 0 for no limit. */
    maxDeliver?: number;
    /** The seconds before the first retry, the second and so on. The last value repeats; `[]` is the default backoff. */
    backoff?: number | number[];
    /** Whether retention keeps the group's unfinished jobs and dead letters. A backend's new group has it. */
    hold?: boolean;
}
export interface WorkOptions extends GroupOptions {
    /** `shared`, `key_shared` to preserve order per key, or `exclusive` to preserve total order. */
    mode?: "shared" | "key_shared" | "exclusive";
    /** Where a new group begins. */
    start?: StartOption;
    /** The most messages that this worker holds at a time, including prefetched ones. */
    credit?: number;
    /** Whether a group that this worker creates holds back retention. The default is true for a backend. */
    hold?: boolean;
    /** Seconds without a leader after which the worker fails. In a browser the default is no limit. */
    timeout?: number;
}
/** A worker's stream of jobs. Use `for await`; leaving the loop waits until all outcomes are confirmed. */
export declare class Jobs implements AsyncIterableIterator<Job> {
    private readonly _logs;
    private readonly _group;
    private readonly _inflight;
    private readonly _demand;
    private readonly _batchSizes;
    private readonly _filters;
    /** The group's filters that this worker did not ask for, as it has last warned of them. */
    private _unaskedFilters;
    /** The calls of `next` that wait for a job. */
    private _freeSlots;
    /** Those of them that have not been woken, each as the function that wakes it. */
    private readonly _sleepingSlots;
    private _isDemandQueued;
    private _demandDueAt;
    private _demandTimer;
    /** The `begin` frames that may not have reached the socket yet. */
    private _unwrittenBegins;
    private _member;
    private readonly _header;
    private readonly _timeout;
    private readonly _backoff;
    private readonly _search;
    /** The log in which it has joined the group. */
    private _servers;
    private readonly _timer;
    private _waiting;
    /** The era and the number of the group that it has joined. With these, reconnecting never creates the group. */
    private _joined;
    private _attempts;
    /** The last attempt of each id that no transaction is using. Ids are used again, because the log has a row for each. */
    private readonly _freeAttempts;
    /** When the next heartbeat is due. Infinite if the leader wants none. */
    private _pingAt;
    private _conn;
    /** Closes the newest connection if it is no longer wanted, even before the leader has let the worker in. */
    private _closeIfUnwanted;
    private _request;
    /** The queue that joins transactions. It exists if the newest connection is fit for that. */
    private _transactions;
    private _deadlineTimer;
    private _failure;
    /**
     * Whether the program got an error and has not asked again. It has then probably dropped this worker, which must take
     * no job.
     */
    private _isForgotten;
    private _isStopped;
    private _leaves;
    private _ended;
    [Symbol.asyncIterator](): this;
    next(): Promise<IteratorResult<Job, undefined>>;
    /**
     * Waits for the next job, and returns it with those that can start at once: at most `limit`, and one of a key.
     *
     * A job that has failed comes alone at its last attempt. From `splitAfter` failures on, which is 5 by default, its
     * batches shrink, and they grow again with each success. Neither applies if `splitAfter` is null, or to a job that
     * this worker has failed with a `delay`, or in a batch of which another job succeeded.
     */
    nextBatch(limit?: number, options?: {
        splitAfter?: number | null;
    }): Promise<Job[]>;
    return(): Promise<IteratorResult<Job, undefined>>;
    /** Calls `handle` for each job, up to `concurrency` at a time. See `Job.run`. */
    run(handle: (job: Job) => unknown, options?: {
        concurrency?: number | undefined;
    }): Promise<void>;
    /**
     * Acknowledges one job, or up to 1,024, and publishes their results atomically, so that they appear exactly once.
     *
     * Inside `run` it throws `lost` if this worker no longer held them all, and `outcome_unknown` if a reply was lost and
     * the leader can't tell whether it was committed. Neither counts as a failure. Elsewhere the result is then null.
     *
     * If a condition does not hold, it throws `Conflict`, and the jobs stay open: read again and try another transaction,
     * or end them. Any other error fails the jobs. Inside `run` it is thrown, and otherwise the result is null.
     */
    transaction(job: Job | Job[], make: (result: Transaction) => unknown): Promise<Ack[] | null>;
    /** Commits `drafts` with the acks of `jobs`. If this worker has lost one of them, it resolves to the error. */
    private _transactIf;
    /**
     * Commits `batch` with the acks of `jobs`, or returns null if one is lost. It retries until then, which is safe
     * because it commits at most once. The attempts that get no definite reply are added to `undecided`.
     */
    private _transact;
    /** Waits until the leader has confirmed the outcomes of all jobs ended so far. */
    flush(): Promise<void>;
    /**
     * Ends the iteration, and `run` once its handlers have returned. Jobs that have not started go to other workers.
     * Running jobs go on: call `leave` after them.
     */
    stop(): void;
    /** Flushes, releases all other jobs, even running ones, and leaves the group. Those do not count as failed. */
    leave(): Promise<void>;
    private _leave;
    /** Ends the worker at once. Its messages are redelivered after a timeout. */
    close(): void;
    /** Sends what is due, and wakes the waiting callers. Those that wait for a job wake only if none will come. */
    private _notifyProgress;
    /** Wakes one caller of `next` if a job may start. Returns whether one is awake, which calls `_sendDue` again. */
    private _wakeSlot;
    private _waitProgress;
    private _keepConnected;
    private _onFrame;
    private _warnOfUnaskedTopics;
    private _afterReply;
    /**
     * Sends the reports that are due, and then the demand. That follows in a microtask, so that all callers of `next`
     * that can start a job have done so.
     */
    private _sendDue;
    /**
     * Sends a `want` frame if the demand has changed. It goes before the jobs that it releases, or the leader would
     * answer with the same messages.
     */
    private _sendWant;
    private _sendDemand;
    private _sendBegin;
    /** Sends outcomes, announcements and heartbeats that are due. */
    private _sendReports;
}
