/** Repeats calls that an outage has ended. The client waits for the network within a call, so the pauses are short. */
import { type StoreError } from "./errors.js";
import type { Scope } from "./scope.js";
/** Calls `attempt` until it succeeds, it is refused, or `scope` ends. `onError` gets each error before that end. */
export declare function keepTrying(scope: Scope, attempt: () => Promise<unknown>, onError: (error: StoreError) => void): Promise<void>;
