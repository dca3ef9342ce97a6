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
    /** Exists while nodes refuse the token or the certificate. It outlasts the call that was refused. */
    _refusal: NodeFailure | undefined;
    /** Exists while the token function keeps failing. */
    _tokenFailure: NodeFailure | undefined;
    /** Called at each update, also if the state keeps its name. */
    _onAttempts: ((failure?: NodeFailure) => void) | undefined;
    private readonly _listeners;
    /** Whether the client has had a connection since it was last idle. */
    private _wasConnected;
    /** Returns what removes the listener. */
    _listen(listener: StateListener): () => void;
    /** Works in a microtask, so that no listener runs in the middle of a change. */
    _update(): void;
    _set(name: StateName, cause?: NodeFailure | null): void;
}
