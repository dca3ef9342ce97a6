/** The state of a client as its application sees it, which sums up the connections to all logs. */
import type { NodeFailure } from "./failure.js";
import type { Reachability } from "./reachability.js";
export type StateName = "idle" | "connecting" | "connected" | "reconnecting" | "unauthorized" | "closed";
export interface ClientState {
    readonly name: StateName;
    readonly cause: NodeFailure | null;
}
export type StateListener = (state: ClientState) => unknown;
export declare class StateReporter {
    _state: ClientState;
    readonly _parts: Set<Reachability>;
    /** Why nodes refuse the token or the certificate, while they do. It outlasts the call that was refused. */
    _refusal: NodeFailure | undefined;
    /** The error of the token function, while that keeps failing. */
    _tokenFailure: NodeFailure | undefined;
    /** Called at each update, even if the state keeps its name. */
    _onAttempts: ((failure?: NodeFailure) => void) | undefined;
    private readonly _listeners;
    /** Whether the client has had a connection since it was last idle. */
    private _wasConnected;
    /**
     * Calls `listener` whenever the state's name changes, and logs what it throws. Returns a function that removes it.
     */
    _listen(listener: StateListener): () => void;
    /**
     * Derives the state from the connections of all logs. It works in a microtask, so that no listener runs in the middle
     * of a change.
     */
    _update(): void;
    _set(name: StateName, cause?: NodeFailure | null): void;
}
