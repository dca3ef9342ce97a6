/**
 * Dials a spare for each connection whose node does not answer, and hands it to whoever reconnects.
 *
 * A spare is given up if the node answers after all. If the connection is lost first, the search itself is handed over.
 */
import { type NodeConnection } from "./connection.js";
type Opening = Promise<NodeConnection | null>;
export declare class Spares {
    private readonly _search;
    /** The searches for spares, by the connection that each may replace. */
    private readonly _searches;
    constructor(_search: (suspect: NodeConnection, wanted: () => boolean) => Opening);
    /**
     * Starts or gives up the search for a spare of `conn`. Call it when the state of `conn` has changed, and when it has
     * ended.
     */
    _update(conn: NodeConnection): void;
    /**
     * Takes over the search for a spare of a lost connection of this kind, and returns its result. Returns nothing if
     * there is none.
     */
    _claim(toLeader: boolean, maySpan: boolean, wanted: () => boolean): Opening | undefined;
    private _dial;
    private _drop;
    close(): void;
}
export {};
