/** What a client knows of the nodes of one log: their addresses, the leader, and the last failure of each. No I/O. */
import type { Fields, Value } from "../codec.js";
import type { NodeFailure } from "./failure.js";
export declare const SERVERS_MAX = 64;
export declare class NodeTable {
    private readonly _isWeb;
    /** The address to try first for the leader. */
    _leader: string | undefined;
    _lastFailure: NodeFailure | undefined;
    /** The leader according to the last status, even if it can't be reached. */
    private _namedLeader;
    private _lastAvoided;
    /** What is known of each address, in the order in which to try them. A node that fails moves to the end. */
    private _records;
    readonly _given: string[];
    constructor(addresses: string[], _isWeb: boolean);
    get _addresses(): string[];
    /** All addresses, in the order in which to try them. */
    _candidates(toLeader: boolean): string[];
    /**
     * The given nodes in random order. A search for the leader moves the others to the end of the table, so all
     * subscriptions would otherwise use up the leader's connection limit.
     */
    private _forReaders;
    /** Whether a given address besides `suspect` has not failed, or was silent only long ago. */
    _hasUntried(suspect: string | undefined): boolean;
    _learn(addresses: Value[]): void;
    /** Learns the members from a status that came over TCP. */
    _noteStatus(status: Fields): void;
    /** Whether a status has given `address` for the node `name`. Any other address may be that of a balancer. */
    _isAddressOf(name: Value, address: Value): boolean;
    /**
     * Records `failure`, and moves its node to the end. Readers avoid the node only if it was silent or has failed a
     * reader: what it has refused as the leader says nothing about its use for them.
     */
    _record(failure: NodeFailure, toLeader: boolean): void;
    /**
     * Clears the failure of a node that has answered. If it was silent, it moves to the front: a node that was only late
     * must not stay behind one that is still silent.
     */
    _noteAnswer(address: string, isLeader: boolean): void;
    /** The last failure. If that is only a follower's, the leader's own failure says more. */
    _explain(): NodeFailure | undefined;
}
