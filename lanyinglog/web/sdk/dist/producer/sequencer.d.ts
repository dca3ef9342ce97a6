import { LanyingError } from "../errors.js";
import { type Lineage } from "../lineage.js";
export declare const WINDOW = 16;
/** A node's acknowledgement of a batch. */
export interface Stored {
    first_seq: number;
    count: number;
    timestamp: bigint;
    duplicate: boolean;
}
export type Result = Stored | LanyingError;
export type Advice = "continue" | "pause" | "leave";
declare const enum State {
    ready = 0,
    sent = 1,
    /** Answered out of order: to be sent after the one before it. */
    held = 2,
    refused = 3,
    /** Settled. It stays in the window until all earlier ones are settled. */
    done = 4
}
export interface InflightBatch<B> {
    batch: B;
    number: number;
    encoded: Uint8Array;
    state: State;
    /** Whether one of its attempts ended without a reply, so that the log may have it. */
    tainted: boolean;
    sentAt: number;
    heldAt: number;
    wasHead: boolean;
    error?: LanyingError;
    _reduction?: Reduction<B>;
}
/** The state of a refused joint batch that is sent again with only the first of `_parts`. */
interface Reduction<B> {
    _parts: B[];
    _rejected: [B, LanyingError][];
    /** Whether the log may have that part alone. An acknowledgement would then not tell it from the next. */
    _tainted?: boolean;
}
export interface BatchCodec<B> {
    newId(): Uint8Array;
    encode(id: Uint8Array, number: number, batch: B): Uint8Array;
    count(batch: B): number;
    /** The parts of a batch that may be stored without each other, or nothing if it must stay whole. */
    divide(batch: B): B[];
}
/** What the sequencer needs to know about joint batches. */
export interface JointRules<B> {
    _isJoint(batch: B): boolean;
    /** Notes the refusal of a joint batch, and returns the batches to send in its place. */
    _separate(batch: B, error: LanyingError): B[];
}
export declare class Sequencer<B> {
    private readonly _codec;
    private readonly _joint?;
    _windowMax: number;
    newestAcked: number;
    private _id;
    private _lastNumber;
    private _lineage;
    private _logReplaced;
    private _sends;
    private _window;
    private _waiting;
    private _settled;
    constructor(_codec: BatchCodec<B>, _joint?: JointRules<B> | undefined);
    get hasCapacity(): boolean;
    private get _hasFreeSlot();
    get unsettled(): number;
    get awaitsReply(): boolean;
    /** Unsettled batches that keep their numbers, because some node may have them. */
    get numbered(): B[];
    push(batch: B): void;
    /** The next flight to send. Null if there is none, if all must wait, or if the next batch could not be encoded. */
    nextSend(): InflightBatch<B> | null;
    private _nextNumbered;
    private _send;
    /** Handles a lost connection: batches that await a reply become tainted, and are resent. */
    connectionLost(): void;
    /** Takes back the numbers of trailing batches that can't have been stored. */
    private _renumber;
    /** Replaces each batch that can't have been stored with `change(batch)`. Null removes it. */
    revise(change: (batch: B) => B | null): void;
    /** Fails all batches: with `unknown` if they may be stored, else with `unsent`. */
    giveUp(unknown: LanyingError, unsent: LanyingError): void;
    takeSettled(): [B, Result][];
    acked(flight: InflightBatch<B>, ack: Stored): void;
    failed(flight: InflightBatch<B>, error: LanyingError): Advice;
    /** Drops settled flights from the front. A refused flight that is then the first one ends this id. */
    private _advance;
    private _endId;
    /**
     * Checks the next node's eras. Returns false if it lags too far to tell. Throws `rewound`, once, if its log lacks
     * acknowledged messages.
     */
    joins(lineage: Lineage): boolean;
    /** Takes a new producer id. No batch may be in flight. */
    startOver(): void;
    private _settle;
}
export {};
