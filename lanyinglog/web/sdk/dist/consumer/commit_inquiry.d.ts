import type { Attempt } from "../conditions.js";
import { LanyingError } from "../errors.js";
import type { Servers } from "../network/discovery.js";
import { type Ack } from "../producer/publisher.js";
/** An attempt without a definite reply, and how many messages of other transactions precede ours in it. */
export type Undecided = [attempt: Attempt, offset: number];
/** A new attempt. It takes its id from `free` if it can, because the log has a row for each id. */
export declare function newAttempt(free: Attempt[]): Attempt;
/**
 * Resolves to the acks of the transaction of the job `seq`, which has `count` messages. Otherwise it resolves to the
 * error `lost` if it is never committed, or `outcome_unknown` if nobody can tell.
 */
export declare function outcomeOf(undecided: Undecided[], { group, seq, count }: {
    group: string;
    seq: number;
    count: number;
}, servers: Servers, timeout: number): Promise<Ack[] | LanyingError>;
