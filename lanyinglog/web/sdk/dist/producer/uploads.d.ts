/**
 * Adapts publishing to a slow link, on one connection: probes before the first large batch, and sends a batch that is
 * large all the same in parts. A port of `client/producer/uploads.py`, which explains why.
 */
import { type Frame } from "../codec.js";
import { type NodeConnection } from "../network/connection.js";
/** How many small batches or parts may be in flight on a slow link. */
export declare const SLOW_WINDOW = 3;
export declare class PacedUploads {
    private readonly _conn;
    private readonly _log;
    private readonly _onFree;
    /** Whether it is probing or sending parts. Nothing else may be sent then. */
    _isSending: boolean;
    private _probedAt;
    private _inFlight;
    /** Measures the rate of replies. It exists while frames queue up, so that replies come at the rate of the link. */
    private _meter;
    /** Paces the uploads to `_log` on `_conn`. `_onFree` is called when `_isSending` turns false. */
    constructor(_conn: NodeConnection, _log: string, _onFree: () => void);
    /** Begins a probe if `queuedBytes` need one, and returns whether it did. */
    probes(queuedBytes: number): boolean;
    private _probe;
    private _timePing;
    /** Publishes `batch`, and passes its reply or error frame to `answer`. */
    send(batch: Uint8Array, answer: (frame: Frame) => void): void;
    private _sendInParts;
    private _alone;
    private _ask;
    private _request;
}
