/**
 * The publish pipeline of one log, which preserves call order.
 *
 * Calls wait as segments in one queue. While a batch is in flight, segments linger briefly, so that they share the next
 * one. `Sequencer` numbers the batches, and decides what to resend after a leader change. A call with conditions is a
 * batch of its own, because a refusal concerns the whole batch. Only if many wait, they form a joint batch (`joint`).
 * A call with deletions is always a batch of its own: whether the log takes it depends on the messages that it names.
 *
 * When the routes change, segments move to the publisher of their new log. One that is in flight has to be refused first,
 * and until then that publisher starts no batch, so that no topic's messages overtake each other.
 */
import { type Draft } from "../batch.js";
import type { Frame } from "../codec.js";
import { LanyingError } from "../errors.js";
import { type RouteKeeper, type Servers } from "../network/discovery.js";
import { type Routes } from "../routes.js";
export interface Ack {
    /** The log that stores the message, and in which `seq` counts. */
    log: string;
    seq: number;
    timestamp: bigint;
    /** Whether an earlier attempt had already stored the message. It is stored only once. */
    duplicate: boolean;
}
/**
 * One call and its deadline. A list has several segments. They expire together, even when one fails, so that the stored
 * messages have no hole.
 */
export interface Call {
    deadline?: number;
}
/** What a publisher needs of `Logs`, to pass messages on when the routes change. */
interface Router extends RouteKeeper {
    readonly routes: Routes;
    readonly _publishers: Map<string, Publisher>;
    _publisherOf(log: string): Publisher;
}
export declare class Publisher {
    private readonly _logs;
    private readonly _servers;
    private readonly _onRewind;
    /** The other logs that segments in flight here belong to. */
    private _owed;
    private _queue;
    private _queuedBytes;
    /** The order of the last unmergeable call. Segments up to it do not linger, because no later one can join them. */
    private _closedThrough;
    private _conn;
    /** The client's newest token when `_conn` opened. */
    private _token;
    private _limits;
    private _uploads;
    private _running;
    /** Why the connection is being abandoned. */
    private _leaving;
    private _closed;
    private _sendScheduled;
    private _later;
    private _watch;
    private _busyUntil;
    private _since;
    private readonly _backoff;
    private readonly _idleTimer;
    private readonly _joiner;
    private readonly _sequencer;
    constructor(_logs: Router, _servers: Servers, _onRewind: (error: LanyingError) => void);
    /** Publishes `drafts` atomically, in call order. */
    publish(drafts: Draft[], timeout: number, call?: Call, conditions?: Uint8Array): Promise<Ack[]>;
    private _enqueue;
    /** Passes the segments of other logs on to their publishers, except those that some node may have. */
    reroute(): void;
    private get _awaitsOthers();
    /** Removes and returns the segments that are `picked`, and can't have been stored. */
    private _extract;
    private get _isBusy();
    private _run;
    /** Uses one connection until it ends. The producer id outlasts it. */
    private _drive;
    /** Sends in a microtask, so that calls made in the same tick share a batch. */
    private _scheduleSend;
    private _sendAfter;
    private _fill;
    private get _batchBytes();
    /** Takes the next batch: as many segments as fit, and at least one. */
    private _take;
    private _onReply;
    /** Reports settled batches to their callers. Returns false if there are none. */
    private _deliver;
    /** Fails the segments that have timed out, and drops those that can't have been stored. */
    private _dropLate;
    close(why?: LanyingError): void;
    /** Fails every call: with `unknown` if its messages may be stored, and otherwise with `unsent`. */
    private _failAll;
}
export declare const acksOf: (frame: Frame, log: string) => Ack[];
export {};
