/**
 * Finds the log of a consumer group for an operation, or for a worker that has not joined it yet.
 *
 * For a worker, it is the log of its filters. If they span logs, `main` is asked: it has such a group if that is older than the
 * other logs, and otherwise refuses it with their names. Without filters, each log is asked in turn.
 */
import type { Value } from "../codec.js";
import { type NodeConnection } from "../network/connection.js";
import type { Servers } from "../network/discovery.js";
import { type LanyingError } from "../errors.js";
import type { Logs } from "../logs.js";
/**
 * Asks all of several logs for `group`, and returns the one that has it, or `main` if none has. Throws `bad_request` if
 * several have one of this name.
 */
export declare function logOfGroup(logs: Logs, group: Value, timeout: number): Promise<string>;
export declare class GroupSearch {
    private readonly _logs;
    private readonly _group;
    private readonly _filters;
    private readonly _only?;
    /** The log that is being asked. */
    servers: Servers;
    private readonly _lacking;
    private _turn;
    constructor(_logs: Logs, _group: string, _filters: string[], _only?: string | undefined);
    private get _candidates();
    /** Connects to the leader of the next log to ask. Returns null and throws as `Servers.open` does. */
    open(wanted: () => boolean): Promise<NodeConnection | null>;
    /** Whether the search continues after the log that was asked has refused the worker with `error`. */
    goesOn({ code, message }: LanyingError): boolean;
}
