import type { Signal } from "../platform/types.js";
import type * as Bundle from "./bundle.js";
/** Loads the push code, with retries. Throws the browser's last error after `timeout`, or when `signal` is aborted. */
export declare function loadPushCode(timeout: number, signal: Signal): Promise<typeof Bundle>;
