/** Decodes and encodes the bodies of a worker's frames: deliveries, acks and ranges of seqs. */
import { type Frame } from "../codec.js";
/** The outcome of one message. A delay of null means the group's backoff. */
export type JobAck = [kind: number, seq: number, delayMs: number | null, reason: string, trace?: string];
export type Ranges = [start: number, stop: number][];
export interface DeliveredRun {
    seqs: number[];
    firstSeq: number;
    timestamp: bigint;
    deliveries: number;
    /**
     * How many attempts have failed, for each of `seqs`. It is empty unless this is a redelivery and the leader tells.
     */
    failures: number[];
    run: Uint8Array;
}
export declare const has: (ranges: Ranges, seq: number) => boolean;
export declare const ascending: (seqs: Iterable<number>) => number[];
/** Decodes delta-encoded ranges of seqs. */
export declare function readRanges(body: Uint8Array): Ranges;
export declare function flatRanges(seqs: number[]): number[];
export declare const packRanges: (seqs: number[]) => Uint8Array<ArrayBufferLike>;
export declare function readDeliver({ header, body }: Frame): DeliveredRun[];
export declare function encodeAcks(acks: JobAck[]): Uint8Array;
