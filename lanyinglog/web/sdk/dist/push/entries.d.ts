import type { Signal } from "../platform/types.js";
import type { Http } from "./http.js";
/**
 * Yields the JSON of unread entries until `signal` is aborted. It may repeat those that are `seen`. `removeIf` gets a
 * test for the ids that are no longer unread.
 */
export declare function readEntries(http: Http, signal: Signal, timeout: number, _seen: ReadonlySet<string>, onCurrent: () => void, removeIf: (isGone: (id: string) => boolean) => void): AsyncGenerator<any, void, undefined>;
