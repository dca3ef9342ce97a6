import { type Servers } from "./discovery.js";
import type { Signal } from "../platform/types.js";
/** A connection that lasted this long resets the backoff, even if no message arrived. */
export declare const STABLE_S = 3;
/** Runs until `signal` is aborted. Throws a permanent error. */
export declare function runPlaceholder(servers: Servers, header: object, signal: Signal): Promise<void>;
