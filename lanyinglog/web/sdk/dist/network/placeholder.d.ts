import { type Servers } from "./discovery.js";
import type { Signal } from "../platform/types.js";
/** How long a connection must last to reset the backoff, even if no message arrived. */
export declare const STABLE_S = 3;
/**
 * Keeps a subscription without credit open until `signal` is aborted, and reconnects as needed. Throws a permanent
 * error.
 */
export declare function runPlaceholder(servers: Servers, header: object, signal: Signal): Promise<void>;
