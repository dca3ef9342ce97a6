/** Combines abort signals, even where the platform has no `AbortSignal.any`. */
import type { Canceller, Signal } from "./types.js";
/** Aborts `controller` with `signal`. Returns a function that undoes this. */
export declare function follow(signal: Signal, controller: Canceller): () => void;
