/**
 * Chooses where a subscription at `new` begins, so that it gets what its own client publishes after `subscribe`.
 *
 * The leader may store such a message before it answers the request for its newest seq. No publish waits for that
 * answer. Instead, the subscription begins at the client's first matching message if that is earlier. All that follows
 * this message was stored after `subscribe` too.
 */
import type { Draft } from "../batch.js";
import type { Ack } from "../producer/publisher.js";
import { type Routes } from "../routes.js";
export declare class NewStart {
    private readonly _filters;
    /** By log, the lowest seq that is known to be newer than the subscription. */
    readonly _seqs: Map<string, number>;
    /** The matching writes that are under way, each with one of its topics. The send buffer limits their number. */
    private readonly _writes;
    constructor(_filters: string[]);
    _noteSeq(log: string, seq: number): void;
    /** Notes a write of the client that has just begun. */
    _noteWrite(drafts: Draft[], stored: Promise<Ack[] | null>): void;
    /**
     * Returns the seq at which to begin in `log`, whose leader has just named its `lastSeq`. It waits for the writes that
     * may precede that seq, and throws `unavailable` if `wanted` turns false first.
     */
    _seqIn(log: string, lastSeq: number, routes: Routes, wanted: () => boolean): Promise<number>;
}
